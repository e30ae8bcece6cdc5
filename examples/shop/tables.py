"""The table of the shop, for SQLAlchemy."""

from sqlalchemy import Update, update
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    """The declarative base, which holds the table metadata."""


class Product(Base):
    """A product whose price only rises, so that a reader can tell which of two rows is older."""

    __tablename__ = "products"

    id: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int]


def raising(product_id: int, price: int) -> Update:
    return update(Product).where(Product.id == product_id, Product.price < price).values(price=price)
