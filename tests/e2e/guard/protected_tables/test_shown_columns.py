"""Shown columns and the key of the seals, through upgrades, dumps, schema changes and other roles."""

import subprocess
import uuid

import psycopg
import pytest
from ringfence.guard import migrate

from guard.sql.support import migrations, value

from .inventory import DELETE, HELD, INVENTORY, MISMATCH, PRICE, Inventory, counts
from .support import OK, dsn_of, owned_database, version

SCHEMA_0_1_7 = migrations("000[1-9]*") + migrations("001*") + migrations("0020*")
SHOWN = "SELECT show FROM ringfence.installed_recorders() WHERE relation = 'devices'::regclass"
CENTS = [{"name": "cents", "old": "100", "new": "9"}]


def test_an_upgrade_keeps_versions_and_privileges_and_shows_no_value(empty, superuser):
    role = f"service_{uuid.uuid4().hex}"
    superuser.execute(f"CREATE ROLE {role} LOGIN")
    empty.execute(SCHEMA_0_1_7)
    empty.execute(INVENTORY.replace(", show => '{name, cents}'", "").replace(", show => '{name}'", ""))
    empty.execute(f"""GRANT USAGE ON SCHEMA ringfence TO {role};
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ringfence, public TO {role}""")
    seen = version(empty, "device/1")
    migrate(empty)
    assert version(empty, "device/1") == seen

    with psycopg.connect(dsn_of(empty, role), autocommit=True) as service:
        inventory = Inventory(service, creates=False)
        assert inventory.summary(PRICE)["rows"][0]["columns"] == [{"name": "cents"}]
        assert inventory.summary(DELETE)["title"] == "Delete device 1 and 48 ports"
        assert inventory.run(inventory.approve(inventory.attempt("port/**"), DELETE), DELETE)["outcome"] == OK


def test_a_dump_without_data_keeps_the_shown_columns_and_gets_its_own_key(empty, postgres):
    migrate(empty)
    Inventory(empty)
    dump = subprocess.check_output([postgres.bin_dir / "pg_dump", "--schema-only", dsn_of(empty)], text=True)
    with owned_database(postgres) as copy, psycopg.connect(copy, autocommit=True) as restored:
        postgres.sql(copy, dump)
        migrate(restored)
        restored.execute("INSERT INTO devices (name) VALUES ('copy')")
        assert Inventory(restored, creates=False).summary(PRICE)["rows"][0]["columns"] == CENTS

        secret = "SELECT secret FROM ringfence.seal_key"
        assert value(restored, secret) != value(empty, secret)


@pytest.mark.matrix
def test_a_refresh_keeps_any_column_names_and_open_approvals(agent):
    inventory, names = Inventory(agent), ['it\'s \\ "a", b', "cents"]
    agent.execute('ALTER TABLE devices ADD "it\'s \\ ""a"", b" boolean DEFAULT true')
    agent.execute("SELECT ringfence.protect('devices', 'device/{id}', show => %s)", [names])
    attempt = inventory.approve(inventory.attempt("device/**"), PRICE)

    agent.execute("SELECT ringfence.refresh_protections()")
    assert value(agent, SHOWN) == names
    assert inventory.summary(PRICE)["title"] == "Update device true"
    assert inventory.run(attempt, PRICE)["outcome"] == OK


@pytest.mark.matrix_except("RENAME*")
@pytest.mark.parametrize("change", ["DROP name", "RENAME name TO label"])
def test_a_column_that_has_lost_its_name_is_no_longer_shown(agent, person, change):
    inventory = Inventory(agent)
    inventory.summary(DELETE)
    person.execute(f"ALTER TABLE devices {change}")
    person.execute("UPDATE devices SET cents = 1 WHERE id = 2; INSERT INTO devices DEFAULT VALUES")

    for _ in range(2):
        summary = inventory.summary(DELETE)
        assert summary["title"] == "Delete device 1 and 48 ports" and "core-1" not in str(summary)
        assert summary["rows"][0]["columns"] == [{"name": "cents", "old": "100"}]
        person.execute("SELECT ringfence.refresh_protections()")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [("show => '{text}'", "there is no column 'text'"), ("'{body}', show => '{body}'", "cannot be shown")],
)
def test_invalid_shown_columns_get_advice(agent, arguments, message):
    with pytest.raises(psycopg.DatabaseError, match=message):
        agent.execute(f"SELECT ringfence.protect('notes', 'note/{{id}}', {arguments})")


@pytest.mark.matrix
def test_a_person_leaves_no_notes(agent, person):
    inventory = Inventory(agent)
    with person.transaction(force_rollback=True):
        person.execute(f"{PRICE}; {DELETE}; INSERT INTO devices DEFAULT VALUES")
        assert value(person, "SELECT count(*) FROM ringfence.row_notes") == 0

    result = inventory.run(inventory.attempt("device/**"), PRICE)
    assert (result["outcome"], counts(result["summary"])) == (HELD, {"devices": (0, 1, 0)})


def test_a_new_key_voids_open_approvals(agent):
    inventory = Inventory(agent)
    attempt = inventory.approve(inventory.attempt("device/**"), PRICE)
    agent.execute("DELETE FROM ringfence.seal_key")
    with pytest.raises(psycopg.DatabaseError, match="no key for summaries"):
        inventory.summary(PRICE)

    agent.execute("SELECT ringfence.refresh_protections()")
    assert inventory.run(attempt, PRICE)["outcome"] == MISMATCH
    assert inventory.run(inventory.approve(attempt | {"approval": None}, PRICE), PRICE)["outcome"] == OK
