"""`protect_schema` derives every table's protection from the catalog."""

import json
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from guard.sql.grants import await_block
from guard.sql.support import migrations, value
from harness import REPOSITORY

from .support import OK, request, version, warnings_of, write

SHOP = """
    SELECT ringfence.unprotect(table_name) FROM ringfence.protected_tables;
    DROP TABLE notes, comments;
    CREATE TABLE orders (region text, id integer, state text, seen date, sold integer,
        PRIMARY KEY (region, id));
    CREATE TABLE lines (id integer PRIMARY KEY, number integer NOT NULL, area text NOT NULL,
        FOREIGN KEY (number, area) REFERENCES orders (id, region) ON DELETE CASCADE,
        UNIQUE (id, number, area));
    CREATE TABLE taxes (id integer PRIMARY KEY, line integer NOT NULL, n integer, a text,
        FOREIGN KEY (line, n, a) REFERENCES lines (id, number, area) ON DELETE CASCADE);
    CREATE TABLE remarks (id integer PRIMARY KEY, line integer NOT NULL REFERENCES lines ON DELETE CASCADE);
    CREATE TABLE "Tag" (id uuid PRIMARY KEY, parent uuid REFERENCES "Tag") PARTITION BY HASH (id);
    CREATE TABLE all_tags PARTITION OF "Tag" FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    CREATE TABLE related (tag uuid REFERENCES "Tag", other uuid REFERENCES "Tag");
    CREATE TABLE log (line text); CREATE VIEW open_orders AS TABLE orders;
    INSERT INTO orders VALUES ('eu', 1)"""
PARTS = ["lines.number", "taxes.line", "remarks.line", "related.tag"]
ORDER = "shop/orders/eu/1"


@pytest.fixture
def shop(person):
    person.execute(SHOP)
    return person


def call(**arguments):
    arguments = {"parts": PARTS, "exclude": ["log"]} | arguments
    named = (f"{name} => {psycopg.sql.quote(each)}" for name, each in arguments.items())
    return f"SELECT * FROM ringfence.protect_schema('shop', {', '.join(named)})"


def changed(database, **arguments):
    rows = database.execute(call(**arguments))
    return [name.removeprefix("public.") for name, _, is_changed in rows if is_changed]


def test_each_table_gets_its_own_template_or_that_of_its_parent(shop):
    [notice] = warnings_of(shop, call()).splitlines()
    assert notice.startswith("public.remarks has its own resources")
    assert [row[:2] for row in shop.execute(call())] == [
        ('public."Tag"', "shop/Tag/{id}"),
        ("public.lines", "shop/orders/{area}/{number}"),
        ("public.orders", "shop/orders/{region}/{id}"),
        ("public.related", "shop/Tag/{tag}"),
        ("public.remarks", "shop/remarks/{line}"),
        ("public.taxes", "shop/orders/{a}/{n}"),
    ]

    seen = version(shop, ORDER)
    shop.execute("INSERT INTO lines VALUES (1, 1, 'eu'); INSERT INTO taxes VALUES (1, 1, 1, 'eu')")
    assert version(shop, ORDER) == seen + 2


@pytest.mark.matrix
def test_a_cascade_gets_a_warning_only_if_its_table_is_neither_protected_nor_excluded(shop):
    assert "cascade to" not in warnings_of(shop, call(parts=["related.tag"], exclude=["log", "taxes"]))
    shop.execute("DELETE FROM ringfence.excluded_tables")
    again = "SELECT ringfence.protect(table_name::regclass, template) FROM ringfence.protected_tables"
    warnings = warnings_of(shop, again)
    assert "cascade to public.taxes," in warnings and "public.remarks" not in warnings


@pytest.mark.matrix
def test_a_repeat_touches_only_the_tables_that_have_changed(shop):
    options = {
        "ignore": ["orders.seen"],
        "independent": ["orders.sold"],
        "show": ["orders.state", "orders.id"],
        "generated": ["orders.state"],
    }
    assert len(changed(shop)) == 6 and changed(shop, **options) == ["orders"]
    installed = "SELECT ignore, independent, show FROM ringfence.installed_recorders() WHERE show <> '{}'"
    assert shop.execute(installed).fetchall() == [(["seen"], ["sold"], ["state", "id"])]

    assert changed(shop, **options | {"generated": []}) == changed(shop, **options) == ["orders"]

    seen = version(shop, ORDER)
    shop.execute("ALTER TABLE orders ADD note text")
    assert changed(shop, **options) == [] and version(shop, ORDER) == seen
    lacks = "SELECT ringfence.lacks_columns(array_agg(family)) FROM ringfence.protected_tables"
    assert shop.execute(lacks).fetchall() == [(False,)]

    shop.execute("""CREATE TABLE new (id integer PRIMARY KEY); ALTER TABLE remarks ALTER id TYPE text;
        ALTER TABLE lines DISABLE TRIGGER ringfence_record; DROP TABLE taxes""")
    assert changed(shop, parts=[each for each in PARTS if each != "taxes.line"], **options) == [
        "lines",
        "new",
        "remarks",
    ]
    assert version(shop, ORDER) > seen


@pytest.mark.matrix_except("DROP TRIGGER*")
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE lines ALTER id TYPE bigint USING id * 10",
        "ALTER TABLE lines DISABLE TRIGGER USER; ALTER TABLE lines ENABLE TRIGGER USER",
        "DROP TRIGGER ringfence_truncate ON lines",
        "ALTER TABLE lines DISABLE TRIGGER ringfence_yield",
        "ALTER TABLE lines RENAME id TO line_id",
        "ALTER TABLE lines DROP CONSTRAINT lines_pkey CASCADE, ADD PRIMARY KEY (area, number)",
    ],
)
def test_a_repeat_repairs_what_protect_would(shop, change):
    parts = ["lines.number", "related.tag"]
    changed(shop, parts=parts)
    seen = version(shop, ORDER)
    shop.execute(change)
    assert changed(shop, parts=parts) == ["lines"] and version(shop, ORDER) > seen
    assert changed(shop, parts=parts) == []


@pytest.mark.matrix
def test_only_the_named_schema_is_protected(shop):
    shop.execute("CREATE SCHEMA other; CREATE TABLE other.items (id integer PRIMARY KEY)")
    with shop.transaction(force_rollback=True):
        assert changed(shop, parts=[], exclude=[], schema="other") == ["other.items"]
    assert "other.items" not in changed(shop)
    shop.execute("DROP SCHEMA other CASCADE")


@pytest.mark.matrix_except("arguments0-*")
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"parts": [], "exclude": []}, r"log \(no foreign key\); related \(related.other or related.tag\)"),
        ({"exclude": ["log", "logs"]}, "no table logs"),
        ({"show": ["orders.name", "log.line"]}, "no column log.line or orders.name"),
        ({"parts": [*PARTS, "related.other"]}, "exactly one resource"),
        ({"parts": [*PARTS, "orders.state"]}, "state is not a foreign key"),
        ({"parts": [*PARTS, "Tag.parent"]}, "exactly one resource"),
        ({"ignore": ["taxes.n"]}, "a column of the template cannot be ignored"),
        ({"schema": "none"}, "no schema none"),
        ({"ignore": None}, "an argument is null"),
    ],
)
def test_an_invalid_call_gets_advice_and_changes_nothing(shop, arguments, message):
    with pytest.raises(psycopg.DatabaseError, match=message) as error:
        shop.execute(call(**arguments))
    assert error.value.sqlstate == "RF400"
    assert value(shop, "SELECT count(*) FROM ringfence.protected_tables") == 0


@pytest.mark.matrix
def test_a_foreign_key_to_a_unique_column_makes_no_part(shop):
    shop.execute("""CREATE TABLE users (id integer PRIMARY KEY, email text UNIQUE);
        CREATE TABLE phones (id integer PRIMARY KEY, email text REFERENCES users (email))""")
    with pytest.raises(psycopg.DatabaseError, match=r"phones: .* lacks the key of shop/users/\{id\}"):
        changed(shop, parts=[*PARTS, "phones.email"])
    assert "phones" in changed(shop)


@pytest.mark.matrix
def test_a_deleted_grandchild_changes_the_resource_of_its_replacement(shop):
    changed(shop)
    shop.execute("INSERT INTO lines VALUES (5, 1, 'eu'); INSERT INTO remarks VALUES (1, 5), (2, 5)")
    seen = version(shop, "shop/remarks/5")
    shop.execute("DELETE FROM remarks WHERE id = 2")
    assert seen and version(shop, "shop/remarks/5") != seen


def test_resources_are_never_renamed(shop):
    shop.execute("SELECT ringfence.protect('remarks', 'remark/{id}')")
    with pytest.raises(psycopg.DatabaseError, match=r"already protected as remark/\{id\}"):
        changed(shop)
    assert "remarks" not in changed(shop, parts=["related.tag"], exclude=["log", "remarks"])


@pytest.mark.matrix
def test_a_partition_is_detached_and_attached_again(shop):
    tag = "00000000-0000-0000-0000-000000000001"
    changed(shop)
    shop.execute('ALTER TABLE "Tag" DETACH PARTITION all_tags')
    assert changed(shop) == ['"Tag"', "all_tags"]
    shop.execute("INSERT INTO all_tags VALUES (%s)", [tag])
    assert version(shop, f"shop/all_tags/{tag}")

    shop.execute('ALTER TABLE "Tag" ATTACH PARTITION all_tags FOR VALUES WITH (MODULUS 1, REMAINDER 0)')
    assert changed(shop) == ['"Tag"'] and changed(shop) == []
    assert value(shop, "SELECT count(*) FROM ringfence.protected_tables") == 6
    resource = f"shop/Tag/{tag}"
    seen = version(shop, resource)
    assert write(shop, request(seen, resource), "UPDATE all_tags SET parent = id")["version"] == seen + 1


@pytest.mark.matrix
def test_a_detached_partition_is_protected_before_its_table(shop):
    changed(shop)
    shop.execute('ALTER TABLE "Tag" DETACH PARTITION all_tags')
    shop.execute("SELECT ringfence.protect('all_tags', 'shop/all_tags/{id}')")
    assert changed(shop) == ['"Tag"'] and changed(shop) == []


@pytest.mark.matrix
def test_a_renamed_table_keeps_its_resources(shop):
    changed(shop)
    seen = version(shop, ORDER)
    shop.execute("ALTER TABLE orders RENAME TO purchases")
    assert changed(shop) == ["purchases"] and changed(shop) == []
    assert write(shop, request(seen, ORDER), "DELETE FROM purchases")["outcome"] == "stale_version"
    assert write(shop, request(version(shop, ORDER), ORDER), "DELETE FROM purchases")["outcome"] == OK


@pytest.mark.matrix
@pytest.mark.parametrize("old", ["archive", "retired"])
def test_a_table_that_takes_a_name_takes_its_resources(shop, old):
    shop.execute("CREATE TABLE items AS SELECT 1 AS id; ALTER TABLE items ADD PRIMARY KEY (id)")
    changed(shop)
    seen = version(shop, "shop/items/1")
    shop.execute(f"""ALTER TABLE items RENAME TO {old};
        CREATE TABLE items (id integer PRIMARY KEY); INSERT INTO items VALUES (1)""")
    assert set(changed(shop)) == {"items", old} and changed(shop) == []
    assert version(shop, "shop/items/1") > seen and version(shop, f"shop/{old}/1")


@pytest.mark.matrix
def test_a_table_that_cannot_be_protected_can_be_excluded(shop):
    shop.execute("CREATE TABLE samples (taken timestamptz PRIMARY KEY)")
    with pytest.raises(psycopg.DatabaseError, match=r"samples: .* or list the table in exclude"):
        changed(shop)
    assert len(changed(shop, exclude=["log", "samples"])) == 6


@pytest.mark.matrix_except("logins-token-*")
@pytest.mark.parametrize(
    ("table", "key", "is_named_secret"),
    [
        ("logins", "token", True),
        ("logins", '"sessionToken"', True),
        ("api_keys", "key", True),
        ("session", "sid", False),
        ("tokens", "id", False),
    ],
)
def test_a_key_that_may_be_a_credential_is_rejected(shop, table, key, is_named_secret):
    shop.execute(f"CREATE TABLE {table} ({key} text PRIMARY KEY, number integer UNIQUE)")
    with pytest.raises(psycopg.DatabaseError, match=r"credential.* list the table in exclude"):
        changed(shop)
    assert len(changed(shop, exclude=["log", table])) == 6

    protect, column = "SELECT ringfence.protect(%s, 'login/{' || %s || '}')", key.strip('"')
    if is_named_secret:
        with pytest.raises(psycopg.DatabaseError, match=r"credential.* use another unique column"):
            shop.execute(protect, [table, column])
        column = "number"
    shop.execute(protect, [table, column])


def test_the_names_of_credentials_are_those_of_every_guard(shop):
    listed = json.loads((REPOSITORY / "sdk/vectors/credentials.json").read_text())
    names = [f"user_{ending}" for ending in listed["endings"]]
    query = "SELECT array_agg(name) FROM unnest(%s::text[]) AS name WHERE ringfence.is_credential_name(name)"
    assert shop.execute(query, [[*names, *listed["public_endings"], "api_key_id"]]).fetchone() == (names,)


@pytest.mark.matrix
def test_a_table_keeps_the_key_with_which_0_2_0_has_protected_it(empty):
    released = migrations("00[01]*") + migrations("002[0-5]*")
    empty.execute(released + "CREATE TABLE shares (share_token text PRIMARY KEY)")
    empty.execute("CREATE TABLE device_tokens (id text PRIMARY KEY)")
    empty.execute("SELECT ringfence.protect_schema('shop')")
    empty.execute(migrations().removeprefix(released))
    empty.execute("SELECT ringfence.protect_schema('shop', show => '{device_tokens.id}')")
    empty.execute("SELECT ringfence.protect('shares', 'shop/shares/{share_token}')")

    empty.execute("CREATE TABLE links (share_token text PRIMARY KEY)")
    with pytest.raises(psycopg.DatabaseError, match=r"links: the column share_token .* credential"):
        empty.execute("SELECT ringfence.protect_schema('shop')")


@pytest.mark.matrix
def test_other_keys_are_no_credentials(shop):
    shop.execute("""CREATE TABLE settings (key text PRIMARY KEY);
        CREATE TABLE tokens (token bigint PRIMARY KEY);
        CREATE TABLE chat_sessions (id text PRIMARY KEY); CREATE TABLE api_keys (id uuid PRIMARY KEY)""")
    assert len(changed(shop)) == 10


@pytest.mark.matrix
def test_people_write_to_other_tables_while_one_is_busy(shop, connect):
    slow, person = connect(), connect()
    with ThreadPoolExecutor(1) as threads:
        with slow.transaction():
            slow.execute("DELETE FROM taxes")
            protecting = threads.submit(changed, shop)
            await_block(slow, shop.info.backend_pid)
            person.execute("SET lock_timeout = '20s'; UPDATE orders SET state = 'paid'")
            assert not protecting.done()
        assert len(protecting.result()) == 6
