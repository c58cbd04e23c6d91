"""Lets Django's own tests run on databases of Quorate."""

DATABASES = {
    name: {"ENGINE": "quorate.sql.django", "NAME": f"memory:django/{name}"}
    for name in ("default", "other")
}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
SECRET_KEY = "not secret"
USE_TZ = False
