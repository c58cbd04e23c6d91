"""Flask-SQLAlchemy's session takes part, and what outlives a request leaves no session behind."""

from __future__ import annotations

import sys
from contextlib import suppress
from contextvars import copy_context
from types import SimpleNamespace

import pytest
from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text
from sqlalchemy.orm import scoped_session, sessionmaker
from tests.waiting import until

from quorate import Client, InvalidRequest
from quorate.cli.tasks.worker_program import load_program
from quorate.transactions import Plan, Retry

pytestmark = pytest.mark.peer

db = SQLAlchemy()
counted: list[int] = []


class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)


class Visit(db.Model):
    __bind_key__ = "statistics"
    id = db.Column(db.Integer, primary_key=True)


def count() -> None:
    counted.append(db.session.query(Order).count())


@pytest.fixture
def app(databases, tmp_path):
    made = Flask("shop")
    made.config["SQLALCHEMY_DATABASE_URI"] = databases("postgresql+psycopg")
    made.config["SQLALCHEMY_BINDS"] = {"statistics": f"sqlite:///{tmp_path}/statistics"}
    db.init_app(made)
    with made.app_context():
        db.create_all()
    yield made
    with made.app_context():
        db.drop_all()
        for engine in db.engines.values():
            engine.dispose()


@pytest.fixture
def client():
    counted.clear()
    with Client("memory:") as made:
        yield made


@pytest.mark.parametrize("undo", [False, True])
def test_its_session_commits_and_is_undone_with_the_transaction(app, client, undo) -> None:
    for number in (1, 2):
        with app.app_context(), suppress(LookupError), client.transaction(f"o{number}") as tx:
            tx.enlist(db.session, undo=undo)
            db.session.execute(text(f'INSERT INTO "order" VALUES ({10 * number})'))
            db.session.add(Order(id=number))
            db.session.commit()
            if number == 2:
                raise LookupError
    with app.app_context():
        assert sorted(each.id for each in Order.query) == [1, 10]


def test_a_change_that_would_miss_the_transaction_is_refused(app, client) -> None:
    def bound(tx) -> None:
        db.session(bind=tx.enlist(db.engine)).add(Order(id=1))

    def elsewhere(tx) -> None:
        tx.enlist(db.session).add(Visit(id=1))

    for body, remedy in ((bound, "enlist the session itself"), (elsewhere, "enlist that engine")):
        refused = pytest.raises(InvalidRequest, match=remedy)
        with app.app_context(), refused, client.transaction() as tx:
            body(tx)


def test_messages_and_started_plans_return_their_connections(app, client) -> None:
    plan = Plan()
    plan.step(count)
    with app.app_context():
        with client.transaction() as tx:
            tx.send(count)
        client.transactions.start(plan)
        until(lambda: len(counted) == 2 and not db.engine.pool.checkedout())


def test_a_worker_finds_the_engines_and_the_context_of_an_application(app, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(app=app))
    monkeypatch.setattr(sys, "path", [*sys.path])
    plan = Plan()
    plan.step(count)
    counted.clear()

    def work() -> None:
        assert {each.name for each in load_program(["shop"]).resources} == {"postgresql", "sqlite"}
        with Client("memory:") as client:
            client.transactions.run(plan)

    copy_context().run(work)
    assert counted == [0]


def order_and_fail_once(number: int) -> None:
    db.session.add(Order(id=number + len(counted)))
    counted.append(g.user)
    if len(counted) == 1:
        raise ConnectionError
    db.session.commit()


def note_undo(number: int) -> None:
    db.session.add(Order(id=10 * number))
    db.session.commit()


def test_no_call_commits_what_the_body_or_an_earlier_try_has_left(app, client) -> None:
    with app.app_context(), suppress(LookupError), client.transaction() as tx:
        g.user = 7
        tx.enlist(db.session).add(Order(id=1))
        tx.run(order_and_fail_once, 2, undo=note_undo, retry=Retry(tries=2))
        raise LookupError
    with app.app_context():
        assert (sorted(each.id for each in Order.query), counted) == ([3, 20], [7, 7])


by_thread = scoped_session(sessionmaker())


def order_by_thread() -> None:
    counted.append(len(by_thread.new))
    by_thread.add(Order(id=1))
    raise LookupError


def test_a_session_of_a_thread_does_not_reach_the_next_call(client) -> None:
    plan = Plan()
    plan.step(order_by_thread, retry=Retry(tries=3, pause=0))
    with pytest.raises(LookupError):
        client.transactions.run(plan)
    assert counted == [0, 0, 0]
