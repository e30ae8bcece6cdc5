"""The shop on FastAPI: `uvicorn --workers 3 examples.shop.on_fastapi:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import holdfast
from fastapi import Depends, FastAPI, HTTPException, Response
from fastapi.concurrency import run_in_threadpool
from holdfast.patterns import InvalidationError, cached
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from examples.shop import CACHE_URL, DATABASE_URL, TTL, USES_REDIS
from examples.shop.stopwatch import cache_time, database_time
from examples.shop.tables import Product, raising

engine = create_async_engine(DATABASE_URL)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with holdfast.connect(CACHE_URL, namespace="shop", wait=False) as app.state.cache:
        yield


async def open_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as session:
        yield session


app = FastAPI(lifespan=None if USES_REDIS else lifespan)
Database = Annotated[AsyncSession, Depends(open_session)]


async def load_price(session: AsyncSession, product_id: int) -> int | None:
    with database_time():
        product = await session.get(Product, product_id)
        return product and product.price


if USES_REDIS:  # dogpile.cache has no async form, so its calls go to threads
    from dogpile.cache.api import NO_VALUE

    from examples.shop.dogpile_region import redis_region

    region = redis_region()

    async def price_of(session: AsyncSession, product_id: int) -> int | None:
        price = await run_in_threadpool(region.get, f"price/{product_id}")
        if price is NO_VALUE:
            price = await load_price(session, product_id)
            await run_in_threadpool(region.set, f"price/{product_id}", price)
        return price

    async def invalidate(_: AsyncSession, product_id: int) -> None:
        await run_in_threadpool(region.delete, f"price/{product_id}")

else:
    price_of = cached(lambda: app.state.cache, ttl=TTL, key=lambda _, product_id: product_id)(load_price)
    invalidate = price_of.invalidate


@app.get("/products/{product_id}")
async def read(product_id: int, session: Database) -> dict[str, Any]:
    with cache_time() as report:
        price = await price_of(session, product_id)
    if price is None:
        raise HTTPException(404)
    return {"price": price, **report}


@app.put("/products/{product_id}/{price}")
async def write(product_id: int, price: int, session: Database, response: Response) -> dict[str, Any]:
    await session.execute(raising(product_id, price))
    await session.commit()
    try:
        with cache_time() as report:
            await invalidate(session, product_id)
    except InvalidationError:
        response.status_code = 202
    return report
