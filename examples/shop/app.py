"""The shop's web service: it saves the order, reserves stock, and starts the payment."""

from typing import Literal

from database import PRICES, engine
from fastapi import FastAPI, HTTPException
from payments import pay
from pydantic import BaseModel, Field
from sqlalchemy import text

SAVE = text(
    "INSERT INTO orders VALUES (:id, :customer, :item, :price, 'placed') "
    "ON CONFLICT DO NOTHING RETURNING id"
)
FIND = text("SELECT 1 FROM orders WHERE id = :id AND customer = :customer AND item = :item")
RESERVE = text("UPDATE stock SET units = units - 1 WHERE item = :item AND units > 0")

app = FastAPI()


class Order(BaseModel):
    """The client chooses the id, so that it can retry."""

    id: int = Field(ge=0, lt=2**63)
    customer: str = Field(max_length=100, pattern=r"^[^\x00]+$")
    item: Literal["kettle", "toaster"]


@app.post("/orders")
def place(order: Order) -> str:
    """Place an order. A retry with the same id changes nothing."""
    values = {**order.model_dump(), "price": PRICES[order.item]}
    with engine.begin() as connection:
        if connection.execute(SAVE, values).all():
            if not connection.execute(RESERVE, values).rowcount:
                raise HTTPException(410, f"{order.item} is sold out")
            pay.start_in(connection, order.id)
        elif not connection.scalar(FIND, values):
            raise HTTPException(409, "another order has this id")
    return "placed"
