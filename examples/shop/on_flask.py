"""The shop on Flask: `gunicorn --workers 3 --threads 8 --preload examples.shop.on_flask:app`."""

from typing import Any

import holdfast
from flask import Flask, abort
from holdfast.patterns import InvalidationError, cached
from sqlalchemy import create_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from examples.shop import CACHE_URL, DATABASE_URL, TTL, USES_REDIS
from examples.shop.stopwatch import cache_time, database_time
from examples.shop.tables import Product, raising

app = Flask(__name__)
session = scoped_session(sessionmaker(create_engine(DATABASE_URL)))
app.teardown_appcontext(lambda _: session.remove())

if USES_REDIS:
    from examples.shop.dogpile_region import redis_region

    caching = redis_region().cache_on_arguments()
else:
    caching = cached(holdfast.connect_blocking(CACHE_URL, namespace="shop", wait=False), ttl=TTL)


@caching
def price_of(product_id: int) -> int | None:
    with database_time():
        product = session.get(Product, product_id)
        return product and product.price


@app.get("/products/<int:product_id>")
def read(product_id: int) -> dict[str, Any]:
    with cache_time() as report:
        price = price_of(product_id)
    if price is None:
        abort(404)
    return {"price": price, **report}


@app.put("/products/<int:product_id>/<int:price>")
def write(product_id: int, price: int) -> tuple[dict[str, Any], int]:
    session.execute(raising(product_id, price))
    session.commit()
    try:
        with cache_time() as report:
            price_of.invalidate(product_id)
    except InvalidationError:
        return report, 202
    return report, 200
