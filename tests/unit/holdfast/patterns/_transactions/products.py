"""The table of the fixture `path`, for SQLAlchemy."""

from __future__ import annotations

import sqlalchemy as sql
from sqlalchemy import orm

READ, WRITE = sql.text("SELECT price FROM product"), sql.text("UPDATE product SET price = 20")


class Base(orm.DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "product"
    id = sql.Column(sql.Integer, primary_key=True)
    price = sql.Column(sql.Integer)
