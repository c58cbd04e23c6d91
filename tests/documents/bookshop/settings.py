"""With DATABASE_URL it uses that PostgreSQL, and otherwise the cluster."""

import os
from urllib.parse import urlsplit

SECRET_KEY = "of a test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "bookshop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "Europe/Berlin"

if url := os.environ.get("DATABASE_URL"):
    parts = urlsplit(url)
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": parts.hostname,
        "PORT": parts.port,
    }
else:
    database = {"ENGINE": "quorate.sql.django", "NAME": "quorate:///shop"}
DATABASES = {"default": database}
