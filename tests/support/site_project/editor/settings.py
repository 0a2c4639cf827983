"""The settings of `wagtail start`, with PostgreSQL, Redis and this application."""

# mypy: disable-error-code=import-not-found

import os

from mysite.settings.base import *
from mysite.settings.base import INSTALLED_APPS, MIDDLEWARE

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "editor.urls"
INSTALLED_APPS += ["django_rq", "editor"]
MIDDLEWARE.insert(0, "whitenoise.middleware.WhiteNoiseMiddleware")
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "app",
        "USER": "postgres",
        "PASSWORD": os.environ["DB_PASSWORD"],
    }
}
RQ_QUEUES = {"default": {"HOST": "redis", "PORT": 6379}}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}
