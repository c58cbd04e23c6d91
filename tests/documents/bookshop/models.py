"""The models, and some rows."""

import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

from django.contrib.auth.models import Permission, User
from django.db import models


class Book(models.Model):
    title = models.CharField(max_length=50)
    blurb = models.TextField(blank=True)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    weight = models.FloatField(null=True)
    sold = models.BigIntegerField()
    in_print = models.BooleanField()
    published = models.DateField()
    added = models.DateTimeField()
    opens = models.TimeField()
    loan_period = models.DurationField()
    code = models.UUIDField()
    details = models.JSONField()
    cover = models.BinaryField()
    shelfMark = models.CharField(max_length=10)  # noqa: N815  PostgreSQL folds names without quotes
    sequel = models.ForeignKey("self", null=True, on_delete=models.SET_NULL)
    buyer = models.ForeignKey(User, on_delete=models.CASCADE)
    readers = models.ManyToManyField(User, related_name="read")

    def __str__(self) -> str:
        return self.title


def add_book(title: str) -> Book:
    ann, _ = User.objects.get_or_create(
        username="ann", date_joined=datetime(2030, 1, 1, tzinfo=UTC)
    )
    ann.user_permissions.add(Permission.objects.get(codename="add_book"))
    book = Book.objects.create(
        title=title,
        blurb="" if Book.objects.exists() else "Käse\tand \\ 'more'\n😀",
        price=Decimal("123456.10"),
        weight=None if Book.objects.exists() else 0.1 + 0.2,
        sold=2**62 + 1,
        in_print=Book.objects.exists(),
        published=date(1999, 12, 31),
        added=datetime(2030, 6, 1, 12, 30, 5, 123000, tzinfo=UTC),
        opens=time(9, 30),
        loan_period=timedelta(days=400, microseconds=5),
        code=uuid.UUID(int=12345),
        details={"tags": ["é", 1.5, None]},
        cover=bytes(range(256)),
        shelfMark="007",
        buyer=ann,
    )
    book.readers.add(ann)
    Book.objects.filter(sequel=None).exclude(pk=book.pk).update(sequel=book)
    return book


def habits() -> tuple[int, str]:
    """Return the results of a query that depends on case, and of one that sorts NULL."""
    books = Book.objects
    return books.filter(title__contains="emma").count(), books.order_by("weight")[0].title
