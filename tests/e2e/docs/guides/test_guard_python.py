"""The programs in docs/guides/guard-python.md."""

import json

from harness import wait_until
from harness.api import HTTP

from . import runs

ALEMBIC_ENV = """
from alembic import context
from shop import engine
with engine.begin() as connection:
    context.configure(connection)
    context.run_migrations()"""
TABLE = "CREATE TABLE {} (id text PRIMARY KEY, version bigint NOT NULL, text text NOT NULL)"


def edit_twice(guide, id, table="notes"):
    for precondition, text in (({"If-None-Match": "*"}, "milk"), ({"If-Match": '"1"'}, "tea")):
        response = guide.write("PUT", f"/v1/notes/{id}", f"note/{id}", precondition, json={"text": text})
        assert response.json() == {"text": text}
    assert guide.sql(f"SELECT id, version, text FROM {table}") == f"{id}|2|tea"


def protect_products(guide):
    guide.sql("CREATE TABLE products (id serial PRIMARY KEY, cents int)")
    guide.shell(f"""
        mkdir -p migrations/versions && cp protect_products.py migrations/versions
        printf '%s\\n' '{ALEMBIC_ENV}' > migrations/env.py
        printf '[alembic]\\nscript_location = migrations' > alembic.ini
        python -m alembic upgrade head""")
    guide.unchecked.remove("protect_products.py")


@runs("protect_products.py", "shop.py", "shop_app.py", "discount.py", "test_shop.py")
def test_existing_application(guide):
    protect_products(guide)
    guide.serve("shop_app.py", "uvicorn shop_app:app --port 8080")
    bot, url = {"Authorization": "Bearer bot-token"}, f"{guide.url()}/products"
    probe = {"json": {"cents": 1}, "headers": bot | {"Ringfence-Grant": "invalid"}}
    wait_until("the guard has started", lambda: HTTP.post(url, **probe).status_code == 401)

    created = guide.write("POST", "/products", "products/new", bot, json={"cents": 1})
    guide.write(
        "PUT", "/products/1", "product/1", bot | {"If-Match": created.headers["etag"]}, json={"cents": 2}
    )
    assert guide.sql("TABLE products") == "1|2"

    # A person edits the product between the agent's first read and its write.
    edit = 'httpx.put(url, json={"cents": 200}, headers={"Authorization": "Bearer ann-token"})'
    guide.replace("price = {", f"if read.json()['cents'] == 2: {edit}\n        price = {{")
    guide.run("discount.py", output="{'cents': 180}\n")
    guide.pytest("test_shop.py")


@runs("models.py", "fastapi_app.py")
def test_fastapi(guide):
    guide.serve("fastapi_app.py", "uvicorn fastapi_app:app --port 8080")
    assert guide.get("/v1/notes/a").json()["error"] == "not_found"
    edit_twice(guide, "a")
    assert guide.get("/v1/notes/a").headers["etag"] == '"2"'


@runs("models.py", "fastapi_app.py", "form_app.py")
def test_form(guide):
    guide.serve("form_app.py", "uvicorn form_app:app --port 8080")
    path, language, form = "/v1/notes/f/form", {"Content-Language": "de"}, {"text": "Hallo"}
    guide.write("POST", path, "note/f", language | {"If-None-Match": "*"}, data=form)
    grant = guide.cluster.run().acquire("note/f")["grant"]
    headers = {
        "Ringfence-Grant": grant,
        "Idempotency-Key": "a",
        "If-Match": '"1"',
        "Ringfence-Preview": "true",
    }
    preview = HTTP.post(guide.url() + path, headers=headers | language, data=form)
    assert f"`{json.dumps(preview.json()['command'], sort_keys=True)}`" in guide.programs["form_app.py"].code
    assert guide.sql("TABLE notes") == "f|1|[de] Hallo"


def serve_django(guide):
    guide.sql(TABLE.format("notes_note"))
    guide.replace('"NAME": "notes"', f'"NAME": "{guide.env["PGDATABASE"]}"')
    guide.serve("asgi.py", "uvicorn asgi:application --port 8080")


@runs("notes.py", "urls.py", "asgi.py")
def test_django(guide):
    serve_django(guide)
    edit_twice(guide, "b", "notes_note")
    # Django imports these by the name in its settings.
    guide.unchecked -= {"notes.py", "urls.py"}


@runs("notes.py", "api_urls.py", "asgi.py")
def test_django_rest_framework(guide):
    apps = 'INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"]'
    guide.replace('ROOT_URLCONF="urls"', f'ROOT_URLCONF="api_urls", {apps}')
    serve_django(guide)
    edit_twice(guide, "c", "notes_note")
    guide.unchecked -= {"notes.py", "api_urls.py"}


@runs("models.py", "flask_app.py")
def test_flask(guide):
    guide.serve("flask_app.py", "flask --app flask_app run --port 8080")
    edit_twice(guide, "d")


@runs("starlette_app.py")
def test_starlette(guide):
    guide.sql(TABLE.format("notes"))
    guide.serve("starlette_app.py", "uvicorn starlette_app:app --port 8080")
    edit_twice(guide, "e")


@runs("wsgi_app.py")
def test_another_framework(guide):
    guide.serve("wsgi_app.py")
    assert guide.write("POST", "/likes/g", "note/g").json() == {"liked": True}


@runs("models.py", "fastapi_app.py", "test_notes.py")
def test_pytest_recipe(guide):
    guide.pytest("test_notes.py")


@runs("notes.py", "urls.py", "runner.py", "tests.py")
def test_django_recipe(guide):
    name = guide.sql("SELECT current_database()")
    settings = {
        "DATABASES": {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": name}},
        "INSTALLED_APPS": ["project.notes"],
        "ROOT_URLCONF": "urls",
        "SECRET_KEY": "test",
        "TEST_RUNNER": "runner.Runner",
    }
    (app := guide.directory / "project/notes").mkdir(parents=True)
    (app / "models.py").write_text("from notes import Note")
    (guide.directory / "settings.py").write_text(f"globals().update({settings})")
    assert "Ran 1 test" in guide.shell("python -m django test --settings settings 2>&1")
    assert not guide.sql(f"SELECT 1 FROM pg_database WHERE datname = 'test_{name}'")
    guide.unchecked -= {"notes.py", "urls.py", "runner.py", "tests.py"}
