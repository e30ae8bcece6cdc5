"""The shop on Django, in one file: `gunicorn --workers 3 --threads 8 examples.shop.on_django:app`."""

from django.conf import settings
from django.core.cache import cache, caches
from django.core.wsgi import get_wsgi_application
from django.db import models
from django.http import Http404, HttpRequest, JsonResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from django.views.decorators.http import require_GET, require_http_methods
from holdfast.patterns import InvalidationError
from psycopg.conninfo import conninfo_to_dict

from examples.shop import CACHE_URL, DATABASE_URL, FOLLOW_TRANSACTIONS, REDIS_TIMEOUT, TTL, USES_REDIS
from examples.shop.stopwatch import cache_time, database_time

HOLDFAST = {
    "BACKEND": "holdfast.django.HoldfastCache",
    "OPTIONS": {"NAMESPACE": "shop", "FOLLOW_TRANSACTIONS": FOLLOW_TRANSACTIONS},
}
REDIS = {
    "BACKEND": "django_redis.cache.RedisCache",
    "OPTIONS": {
        "IGNORE_EXCEPTIONS": True,  # otherwise every request fails while Redis is down
        "SOCKET_TIMEOUT": REDIS_TIMEOUT,
        "SOCKET_CONNECT_TIMEOUT": REDIS_TIMEOUT,
    },
}


class AcceptUnconfirmed(MiddlewareMixin):  # type: ignore[misc]  # Django has no types
    """Answers 202 if a write has committed, but the cluster has not confirmed its delete."""

    def process_exception(self, request: HttpRequest, error: Exception) -> JsonResponse | None:
        return JsonResponse(request.report, status=202) if isinstance(error, InvalidationError) else None


database = conninfo_to_dict(DATABASE_URL.replace("+psycopg", ""))
settings.configure(
    CACHES={"default": {**(REDIS if USES_REDIS else HOLDFAST), "LOCATION": CACHE_URL, "TIMEOUT": TTL}},
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": database.pop("dbname"),
            "OPTIONS": database,
            "CONN_MAX_AGE": None,
            "ATOMIC_REQUESTS": True,
        }
    },
    ALLOWED_HOSTS=["localhost", "127.0.0.1"],
    MIDDLEWARE=["django.middleware.common.CommonMiddleware", f"{__name__}.AcceptUnconfirmed"],
    ROOT_URLCONF=__name__,
)
app = get_wsgi_application()
caches.create_connection("default")  # imports the backend now, not in the first request of each worker


class Product(models.Model):  # noqa: DJ008
    """The Django model for the table defined in `tables.py`."""

    price = models.IntegerField()

    class Meta:
        app_label, db_table = "shop", "products"


@require_GET
def read(_: HttpRequest, product_id: int) -> JsonResponse:
    def load() -> int | None:
        with database_time():
            return Product.objects.filter(id=product_id).values_list("price", flat=True).first()

    with cache_time() as report:
        price = cache.get_or_set(f"price/{product_id}", load)
    if price is None:
        raise Http404
    return JsonResponse({"price": price, **report})


@require_http_methods(["PUT"])
def write(request: HttpRequest, product_id: int, price: int) -> JsonResponse:
    Product.objects.filter(id=product_id, price__lt=price).update(price=price)
    with cache_time() as request.report:
        cache.delete(f"price/{product_id}")
    return JsonResponse(request.report)


urlpatterns = [path("products/<int:product_id>", read), path("products/<int:product_id>/<int:price>", write)]
