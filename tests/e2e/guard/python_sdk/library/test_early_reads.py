"""A row that a dependency or middleware has read before the guard's lock never causes a lost update."""

from dataclasses import replace

import psycopg
import pytest
from ringfence.guard import Guard
from sqlalchemy import ForeignKey, NullPool, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship, selectinload

from guard.sql.support import CREATE

from ..support import CURRENT
from .support import JWKS, ROUTE, grant_for, outcome, request_for, url_of

STORE = "INSERT INTO items VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET version = excluded.version"


class Base(DeclarativeBase):
    pass


class Part(Base):
    __tablename__ = "parts"
    id: Mapped[str] = mapped_column(primary_key=True)
    item: Mapped[str] = mapped_column(ForeignKey("items.id"))


class Item(Base):
    __tablename__ = "items"
    id: Mapped[str] = mapped_column(primary_key=True)
    version: Mapped[int]
    parts: Mapped[list[Part]] = relationship(lazy="raise")


@pytest.fixture(scope="module")
def other_process(shared_dsn):
    with Guard(shared_dsn, jwks=JWKS) as guard:
        yield guard


@pytest.fixture
def arrive(name):
    grant = {"Ringfence-Grant": grant_for(name, "o")}
    return lambda precondition: request_for(name, precondition | grant)


def put(guard, db, request, current):
    def handler(write):
        db.execute(STORE, [request.params["id"], write.next_version(current)])

    return outcome(guard.execute(db, ROUTE, request, handler))


@pytest.mark.parametrize("same_process", [True, False])
def test_only_one_of_two_requests_that_read_one_version_wins(guard, other_process, db, arrive, same_process):
    for precondition, current in ((CREATE, None), (CURRENT, 1)):
        first, second = arrive(precondition), arrive(precondition)
        assert put(guard, db, first, current) == "created"
        assert put(guard if same_process else other_process, db, second, current) == "stale_version"


def test_update_that_read_before_a_deletion_is_stale(guard, other_process, db, arrive):
    assert put(guard, db, arrive(CREATE), None) == "created"
    update, deletion = arrive(CURRENT), replace(arrive(CURRENT), method="DELETE")
    assert outcome(guard.execute(db, ROUTE, deletion, lambda write: write.check_version(1))) == "created"
    assert put(other_process, db, update, 1) == "stale_version"
    assert put(other_process, db, arrive(CREATE), None) == "created"
    assert put(guard, db, arrive(CURRENT), 1) == "created"


def test_table_that_the_application_resets_is_believed(guard, db, arrive):
    for _ in range(2):
        assert [put(guard, db, arrive(CREATE), None), put(guard, db, arrive(CURRENT), 1)] == ["created"] * 2


def test_deleted_resource_can_be_created_again(guard, other_process, db, arrive):
    def continue_after_deletion(write):
        write.check_version(None)
        write.version = 2

    assert put(guard, db, arrive(CREATE), None) == "created"
    assert (
        outcome(guard.execute(db, ROUTE, arrive(CURRENT), lambda write: write.check_version(1))) == "created"
    )
    assert put(other_process, db, arrive(CREATE), None) == "created"
    assert outcome(guard.execute(db, ROUTE, arrive(CREATE), continue_after_deletion)) == "created"


@pytest.mark.anyio
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_objects_in_a_session_are_read_again(
    guard, db: psycopg.Connection, shared_dsn, name, arrive, driver
):
    db.execute(STORE, [name, 1])
    engine = create_async_engine(url_of(shared_dsn, driver), poolclass=NullPool)
    async with AsyncSession(engine, expire_on_commit=False) as session:
        item = await session.scalar(select(Item).filter_by(id=name).options(selectinload(Item.parts)))

        async def handler(write):
            item.version = write.next_version(item.version)
            return len(item.parts)

        db.execute(STORE, [name, 2])
        db.execute("INSERT INTO parts VALUES (%s, %s)", [name, name])
        assert outcome(await guard.execute_async(session, ROUTE, arrive(CURRENT), handler)) == "stale_version"
        assert (await guard.execute_async(session, ROUTE, arrive({"If-Match": '"2"'}), handler)).body == b"1"
        db.execute(
            "WITH gone AS (DELETE FROM parts WHERE id = %s) DELETE FROM items WHERE id = %s", [name] * 2
        )
        assert (
            outcome(await guard.execute_async(session, ROUTE, arrive({"If-Match": '"3"'}), handler)) == "busy"
        )
