"""The programs in docs/guides/guard-python.md."""

import shutil
from pathlib import Path

import pytest

from docs.pages import blocks
from harness import wait_until
from harness.api import HTTP

from . import runs
from .tools import Tools, product

pytestmark = pytest.mark.matrix

BOT = {"Authorization": "Bearer bot-token"}
POSITION = "Ringfence-Read-Position"


def protect_products(guide):
    guide.sql("CREATE TABLE products (id serial PRIMARY KEY, cents int)")
    guide.shell("""
        mkdir -p migrations/versions && cp env.py migrations
        printf '[alembic]\\nscript_location = migrations' > alembic.ini
        python -m alembic upgrade head""")
    guide.unchecked -= {"env.py", "shop_app.py"}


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

    created = guide.write("POST", "/products", "shop/@post/products", BOT, json={"cents": 1})
    headers = BOT | {POSITION: created.headers[POSITION]}
    guide.write("PUT", "/products/2", "shop/products/2", headers, json={"cents": 2})
    assert guide.sql("TABLE products ORDER BY id") == "1|180\n2|2"
    guide.pytest("test_shop.py")

    tools = Tools.of(guide)
    tools.assert_safe(product(guide.database_url), gate=True)
    tools.assert_checks_rules("shop/products", guide.sql)


@pytest.mark.parametrize(
    ("name", "command"),
    [
        pytest.param(name, command, marks=runs("create_tables.py", "shop.py", "shop_app.py", name), id=name)
        for name, command in (
            ("shop_app.py", "uvicorn shop_app:app --port 8080"),
            ("flask_shop.py", "flask --app flask_shop run --port 8080"),
        )
    ],
)
def test_collide_finds_the_shop_safe(guide, name, command):
    guide.run("create_tables.py", output="")
    guide.serve(name, command)
    wait_for_guard(guide, "/products/1")
    Tools.of(guide).assert_safe(product(guide.database_url))
    guide.unchecked -= {name}


@runs("env.py", "shop.py", "shop_app.py", "flask_shop.py", "discount.py")
def test_flask_on_a_table_that_alembic_protects(guide):
    protect_products(guide)
    guide.sql("INSERT INTO products (cents) VALUES (100)")
    guide.serve("flask_shop.py", "flask --app flask_shop run --port 8080")
    wait_for_guard(guide, "/products/1")
    guide.run("discount.py", output="90 cents: 412 …\n180 cents: 200 OK\n")
    Tools.of(guide).assert_checks_rules("shop/products", guide.sql)


@runs("create_tables.py", "shop.py", "shop_app.py", "single_app.py", "discount.py")
def test_a_single_route(guide):
    guide.run("create_tables.py", output="")
    guide.serve("single_app.py", "uvicorn single_app:app --port 8080")
    wait_for_guard(guide, "/products/1")
    guide.run("discount.py")


@runs("env.py", "shop.py", "shop_app.py")
def test_alembic_protects_a_table_with_a_transaction_per_migration(guide):
    guide.replace("target_metadata=", "transaction_per_migration=True, target_metadata=")
    protect_products(guide)
    guide.unchecked -= {"shop.py"}
    assert guide.sql("SELECT template FROM ringfence.protected_tables") == "shop/products/{id}"


@runs("create_tables.py", "shop.py", "shop_app.py", "discount.py")
def test_the_discount_loses_no_edit(guide):
    guide.run("create_tables.py", output="")
    guide.serve("shop_app.py", "uvicorn shop_app:app --port 8080")
    wait_for_guard(guide, "/products/1")

    shutil.copy(Path(__file__).with_name("collisions.py"), guide.directory)
    guide.run("discount.py", command="python collisions.py >&2", output="")
    prices = guide.sql("SELECT cents FROM products WHERE id > 1 ORDER BY id")
    assert prices.splitlines() == ["1800", "1800", "810"]
