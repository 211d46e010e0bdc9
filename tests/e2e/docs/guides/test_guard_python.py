"""The programs in docs/guides/guard-python.md."""

import json

import pytest

from docs.pages import blocks
from harness import wait_until
from harness.api import HTTP

from . import runs

ALEMBIC_ENV = """
from alembic import context
from shop import engine
with engine.begin() as connection:
    context.configure(connection)
    context.run_migrations()"""
BOT = {"Authorization": "Bearer bot-token"}
TABLE = "CREATE TABLE notes (id text PRIMARY KEY, version bigint NOT NULL, text text NOT NULL)"


def edit_twice(guide, id):
    for precondition, text in (({"If-None-Match": "*"}, "milk"), ({"If-Match": '"1"'}, "tea")):
        response = guide.write("PUT", f"/v1/notes/{id}", f"note/{id}", precondition, json={"text": text})
        assert response.json() == {"text": text}
    assert guide.sql("SELECT id, version, text FROM notes") == f"{id}|2|tea"


def protect_products(guide):
    guide.sql("CREATE TABLE products (id serial PRIMARY KEY, cents int)")
    guide.shell(f"""
        mkdir -p migrations/versions && cp protect_products.py migrations/versions
        printf '%s\\n' '{ALEMBIC_ENV}' > migrations/env.py
        printf '[alembic]\\nscript_location = migrations' > alembic.ini
        python -m alembic upgrade head""")
    guide.unchecked.remove("protect_products.py")


def wait_for_guard(guide, path, port=8080):
    """A guard with `agent` reaches the cluster in the background, and responds with 503 until then."""
    probe = {"json": {"cents": 1}, "headers": BOT | {"Ringfence-Grant": "invalid"}}
    wait_until("the guard has started", lambda: HTTP.put(guide.url(port) + path, **probe).status_code == 401)


@runs("create_tables.py", "shop.py", "shop_app.py", "discount.py", "test_shop.py")
def test_existing_application(guide):
    create, serve = blocks("guides/guard-python.md", "sh")[1].removesuffix("&\n").splitlines()
    guide.run("create_tables.py", command=create, output="")
    guide.serve("shop_app.py", serve)
    wait_for_guard(guide, "/products/1")
    guide.run("discount.py")

    created = guide.write("POST", "/products", "products/new", BOT, json={"cents": 1})
    headers = BOT | {"If-Match": created.headers["etag"]}
    guide.write("PUT", "/products/2", "product/2", headers, json={"cents": 2})
    assert guide.sql("TABLE products ORDER BY id") == "1|180\n2|2"
    guide.pytest("test_shop.py")


@pytest.mark.matrix
@runs("protect_products.py", "shop.py", "flask_shop.py", "discount.py")
def test_flask_on_a_table_that_alembic_protects(guide):
    protect_products(guide)
    guide.sql("INSERT INTO products (cents) VALUES (100)")
    guide.serve("flask_shop.py", "flask --app flask_shop run --port 8080")
    wait_for_guard(guide, "/products/1")
    guide.run("discount.py", output="90 cents: 412 …\n180 cents: 200 OK\n")

    # The first attempt fails after its write, so the second reads another price, and must still finish.
    guide.replace("import uuid", "import contextlib, uuid")
    guide.replace("if attempt == 0:", "if False:")
    guide.replace("    response.raise_for_status()", "    raise TimeoutError")
    take = "with client.take(job_id) as job:"
    fail = (
        'with contextlib.suppress(TimeoutError), client.take(job_id) as job: job.step("discount", discount)'
    )
    guide.replace(take, f"{fail}\n    {take}")
    guide.run("discount.py", output="162 cents: 200 OK\n")
    assert guide.sql("SELECT cents FROM products") == "162"


@runs("models.py", "fastapi_app.py")
def test_fastapi(guide):
    guide.serve("fastapi_app.py", "uvicorn fastapi_app:app --port 8080")
    assert guide.get("/v1/notes/a").json()["error"] == "not_found"
    edit_twice(guide, "a")
    assert guide.get("/v1/notes/a").headers["etag"] == '"2"'


@pytest.mark.matrix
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


@pytest.mark.matrix
@runs("models.py", "flask_app.py")
def test_flask(guide):
    guide.serve("flask_app.py", "flask --app flask_app run --port 8080")
    edit_twice(guide, "d")


@pytest.mark.matrix
@runs("starlette_app.py")
def test_starlette(guide):
    guide.sql(TABLE)
    guide.serve("starlette_app.py", "uvicorn starlette_app:app --port 8080")
    edit_twice(guide, "e")


@pytest.mark.matrix
@runs("wsgi_app.py")
def test_another_framework(guide):
    guide.serve("wsgi_app.py")
    assert guide.write("POST", "/likes/g", "note/g").json() == {"liked": True}


@runs("models.py", "fastapi_app.py", "test_notes.py")
def test_pytest_recipe(guide):
    guide.pytest("test_notes.py")
