"""A site with Django's sessions in the Redis at the given URL. Each visit renews the session."""

# mypy: disable-error-code="import-not-found"
import sys
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path


def visit(request: HttpRequest, page: str) -> HttpResponse:
    session = request.session
    if page == "login":
        session.cycle_key()
        session["user"] = "ann"
    elif page == "logout":
        session.flush()
    elif "user" in session:
        cache.touch(session.cache_key, session.get_expiry_age())
    return HttpResponse(session.get("user", "nobody"))


urlpatterns = [path("<page>", visit)]
settings.configure(
    SECRET_KEY="only for this test",
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": sys.argv[1],
            "KEY_PREFIX": "s/django",
        }
    },
)
server = make_server("127.0.0.1", 0, get_wsgi_application())
print(f"listening on 127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
