"""Tables that `protect_models` must not take at face value: those of tenants, optional parts and secrets."""

import secrets
import uuid
from contextlib import nullcontext, suppress

import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Guard, Request, Route
from ringfence.guard.sqlalchemy import protect_models
from ringfence.testing import local_grants
from sqlalchemy import (
    Column,
    DateTime,
    ForeignKey,
    Integer,
    MetaData,
    NullPool,
    Table,
    Text,
    create_engine,
    func,
    text,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from ..library.support import url_of
from .store import POSITION
from .support import agent_of, result

ROUTE = Route("farm/bulk", "edit", protected=True, positions=True)
CREATED, STALE = (200, "created"), (412, "stale_version")
TEMPLATES = "SELECT table_name, template FROM ringfence.protected_tables"


def table(name, metadata, *columns, **options):
    return Table(
        name, metadata, Column("id", Integer, primary_key=True), Column("size", Integer), *columns, **options
    )


class Farm:
    def __init__(self, dsn, person, guard, grants):
        self.dsn, self.person, self.guard, self._grants = dsn, person, guard, grants
        self.engine = create_engine(url_of(dsn), poolclass=NullPool)

    def request(self, position=None):
        headers = {"Ringfence-Grant": self._grants.issue("farm/**"), "Idempotency-Key": str(uuid.uuid4())}
        return Request(
            "POST", "/", headers | {POSITION: position or self.guard.read_position()}, {}, account="bot"
        )

    def write(self, statement, position=None, engine=None):
        with Session(engine or self.engine) as db:
            request = self.request(position)
            return result(self.guard.execute(db, ROUTE, request, lambda _: db.execute(statement).rowcount))

    def write_after(self, edit, statement, engine=None):
        position = self.guard.read_position()
        self.person.execute(edit)
        return self.write(statement, position, engine)

    def tenant(self, schema):
        self.person.execute(f"CREATE SCHEMA {schema}")
        return self.engine.execution_options(schema_translate_map={"tenant": schema})


@pytest.fixture
def farm(dsn):
    guard = Guard(dsn, agent=agent_of)
    with psycopg.connect(dsn, autocommit=True) as person, local_grants(guard) as grants:
        yield Farm(dsn, person, guard, grants)


@pytest.fixture
def barns(farm):
    """A model of each tenant, whose table in the schema `acme` is not protected."""
    barns = table("barns", metadata := MetaData(), schema="tenant")
    table("regions", metadata)
    barns.info["models"] = protect_models(metadata, prefix="farm")
    barns.info["engine"] = farm.tenant("acme")
    farm.person.execute("""
        CREATE TABLE regions (id int PRIMARY KEY, size int);
        CREATE TABLE acme.barns (id int PRIMARY KEY, size int); INSERT INTO acme.barns VALUES (1, 1)""")
    with farm.engine.connect() as connection:
        barns.info["models"].migrate(connection)
    return barns


def test_a_tenants_table_is_refused_until_the_errors_remedy_protects_it(farm, barns):
    engine, update = barns.info["engine"], barns.update().values(size=3)
    edit = "UPDATE acme.barns SET size = size + 1"
    with pytest.raises(ConfigurationError, match=r"acme\.barns, which is not protected; .*models\.migrate"):
        farm.write_after(edit, update, engine)
    with pytest.raises(ConfigurationError, match=r"acme\.barns"):
        farm.write(update.execution_options(schema_translate_map={"tenant": "acme"}))
    assert farm.person.execute("SELECT size FROM acme.barns").fetchall() == [(2,)]
    assert farm.write(barns.metadata.tables["regions"].insert().values(id=1), engine=engine) == CREATED

    with engine.connect() as connection:
        barns.info["models"].migrate(connection)
    assert farm.write_after(edit, update, engine) == STALE
    assert farm.write(update, engine=engine) == CREATED


@pytest.mark.matrix
@pytest.mark.anyio
async def test_an_async_handler_cannot_catch_that_refusal(farm, barns):
    async def handler(write):
        with suppress(Exception):
            await write.db.execute(barns.delete())

    options = {"schema_translate_map": {"tenant": "acme"}}
    engine = create_async_engine(url_of(farm.dsn, "asyncpg"), poolclass=NullPool, execution_options=options)
    async with AsyncSession(engine) as db:
        with pytest.raises(ConfigurationError, match=r"acme\.barns"):
            await farm.guard.execute_async(db, ROUTE, farm.request(), handler)


def test_each_tenant_has_its_own_resources_and_keeps_a_name_that_it_has(farm):
    table("regions", metadata := MetaData())
    table("sheds", metadata, schema="tenant")
    table("tools", metadata, Column("shed_id", ForeignKey("tenant.sheds.id")), schema="tenant")
    table("notes", metadata, Column("region_id", ForeignKey("regions.id")), schema="tenant")
    protect_models(metadata, prefix="farm", parts=["tenant.tools.shed_id", "tenant.notes.region_id"])

    old = farm.tenant("old")
    farm.person.execute("""
        CREATE TABLE old.sheds (id int PRIMARY KEY, size int);
        SELECT ringfence.protect('old.sheds', 'old/shed/{id}')""")
    for engine in (farm.tenant("acme"), old):
        metadata.create_all(engine)
    assert dict(farm.person.execute(TEMPLATES).fetchall()) == {
        "public.regions": "farm/regions/{id}",
        "acme.sheds": "farm/acme/tenant.sheds/{id}",
        "acme.tools": "farm/acme/tenant.sheds/{shed_id}",
        "acme.notes": "farm/regions/{region_id}",
        "old.sheds": "old/shed/{id}",
        "old.tools": "old/shed/{shed_id}",
        "old.notes": "farm/regions/{region_id}",
    }


@pytest.mark.matrix
def test_a_map_for_models_without_a_schema(farm):
    silos = table("silos", metadata := MetaData())
    protect_models(metadata, prefix="farm")
    farm.person.execute("CREATE SCHEMA acme")
    metadata.create_all(engine := farm.engine.execution_options(schema_translate_map={None: "acme"}))
    assert farm.person.execute(TEMPLATES).fetchall() == [("acme.silos", "farm/acme/silos/{id}")]
    assert farm.write(silos.insert().values(id=1), engine=engine) == CREATED


@pytest.mark.matrix
def test_a_part_with_an_optional_parent_belongs_to_it_while_it_has_one(farm):
    fields = table("fields", metadata := MetaData())
    cows = table("cows", metadata, Column("field_id", ForeignKey("fields.id")))
    protect_models(metadata, prefix="farm", parts=["cows.field_id"])
    metadata.create_all(farm.engine)
    farm.person.execute("INSERT INTO fields VALUES (1, 1); INSERT INTO cows VALUES (1, 1, 1)")

    for edit in (
        "UPDATE cows SET size = 2",
        "UPDATE cows SET field_id = NULL",
        "UPDATE cows SET field_id = 1",
    ):
        assert farm.write_after(edit, fields.update().values(size=2)) == STALE

    assert farm.write(cows.update().values(field_id=None)) == CREATED
    assert farm.write(cows.insert().values(id=2)) == CREATED
    assert farm.write(cows.update().values(size=9)) == CREATED
    for write in (cows.update().values(field_id=1, size=9), cows.update().values(size=9), cows.delete()):
        assert farm.write_after("UPDATE cows SET size = size + 1", write) == STALE
    assert farm.write(cows.delete().where(cows.c.id == 2)) == CREATED
    assert farm.write(cows.update().values(field_id=1)) == farm.write(cows.delete()) == CREATED


@pytest.mark.matrix
def test_only_a_time_that_every_update_sets_is_ignored(farm):
    times = Column("due", DateTime), Column("changed", DateTime, onupdate=func.now())
    crops = table("crops", metadata := MetaData(), *times, Column("edits", Integer, onupdate=text("1")))
    protect_models(metadata, prefix="farm")
    metadata.create_all(farm.engine)
    farm.person.execute("INSERT INTO crops VALUES (1)")

    for change, expected in (("due = now()", STALE), ("edits = 7", STALE), ("changed = now()", CREATED)):
        assert farm.write_after(f"UPDATE crops SET {change}", crops.update().values(size=2)) == expected


@pytest.mark.parametrize(
    ("name", "key", "options", "is_secret"),
    [
        ("logins", Column("token", Text), {}, True),
        ("api_keys", Column("key", Text), {}, True),
        ("sessions", Column("id", Text), {}, True),
        ("invitations", Column("id", Text, default=secrets.token_urlsafe), {}, True),
        ("tokens", Column("id", Integer), {}, False),
        ("chat_sessions", Column("id", Text), {}, False),
        ("settings", Column("key", Text), {}, False),
        ("tokens", Column("id", Text), {"exclude": ["tokens"]}, False),
        ("tokens", Column("id", Text), {"resources": {"tokens": "farm/tokens/{id}"}}, False),
    ],
)
def test_a_secret_primary_key_is_rejected(name, key, options, is_secret):
    key.primary_key = True
    rejection = pytest.raises(ConfigurationError, match=f"{name}: its primary key looks like a secret")
    with rejection if is_secret else nullcontext():
        protect_models(Table(name, MetaData(), key).metadata, prefix="farm", **options)
