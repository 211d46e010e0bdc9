"""A handler assigns the value that a row already has, for which SQLAlchemy sends no UPDATE."""

import pytest
from ringfence.guard.sqlalchemy import protect_models
from sqlalchemy import ForeignKey, Identity, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from harness.selection import first_in_ci

from .store import ANN, STACKS, set_price
from .support import result
from .test_sqlalchemy_tables import CREATED, ROUTE, STALE, farm  # noqa: F401


@pytest.mark.matrix_except("fastapi-False")
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("stack", first_in_ci(*STACKS))
def test_the_second_of_two_equal_saves_conflicts(store, stack, commits):
    def handler(db, _):
        set_price(db, 9, id=2)  # The route's own resource is checked in any case.
        if commits:
            db.commit()

    store.handler = handler
    with store.serving(stack):
        first, second = store.headers(), store.headers()
        assert [store.put(each).status_code for each in (first, second)] == [200, 412]
        assert store.put(store.headers()).status_code == 200

        # Every update gives the row another `xmin`.
        revision = "SELECT xmin::text FROM items WHERE id = 2"
        before = store.person.execute(revision).fetchone()
        assert store.put(ANN).status_code == 200 and store.person.execute(revision).fetchone() == before


class Base(DeclarativeBase):
    pass


class Barn(Base):
    __tablename__ = "barns"

    id: Mapped[int] = mapped_column(primary_key=True)
    animals: Mapped[list["Animal"]] = relationship(back_populates="barn", enable_typechecks=False)


class Animal(Base):
    __tablename__ = "animals"

    id: Mapped[int] = mapped_column(Identity(always=True), primary_key=True)
    barn_id: Mapped[int] = mapped_column(ForeignKey("barns.id"))
    barn: Mapped[Barn] = relationship(back_populates="animals")
    age: Mapped[int] = mapped_column("years", default=1)
    edits: Mapped[int] = mapped_column(default=0, onupdate=text("edits + 1"))


class Cow(Animal):
    __tablename__ = "cows"

    id: Mapped[int] = mapped_column(ForeignKey("animals.id"), primary_key=True)
    litres: Mapped[int] = mapped_column(default=1)


class Unprotected(DeclarativeBase):
    pass


class Visit(Unprotected):
    __tablename__ = "visits"

    id: Mapped[int] = mapped_column(primary_key=True)
    count: Mapped[int]


protect_models(Base, prefix="farm", resources={"animals": "farm/animals/{id}", "cows": "farm/animals/{id}"})

HANDLERS = {
    "a column": (lambda db: setattr(db.get(Cow, 1), "age", 1), STALE),
    "a column of a subclass": (lambda db: setattr(db.get(Cow, 1), "litres", 1), STALE),
    "a reference": (lambda db: setattr(db.get(Cow, 1), "barn", db.get(Barn, 1)), STALE),
    "a merged copy": (lambda db: db.merge(Cow(id=1, age=1)), STALE),
    "a read": (lambda db: db.get(Cow, 1), CREATED),
    "the other side of a reference": (lambda db: db.add(Cow(barn=db.get(Barn, 1))), CREATED),
    "an unprotected table": (lambda db: setattr(db.get(Visit, 1), "count", 1), CREATED),
}


@pytest.mark.matrix
def test_an_assigned_row_is_checked_and_keeps_its_values(farm):  # noqa: F811
    def write(handler, position):
        with Session(farm.engine) as db:
            return result(farm.guard.execute(db, ROUTE, farm.request(position), lambda _: handler(db) and {}))

    for base in (Base, Unprotected):
        base.metadata.create_all(farm.engine)
    old = farm.guard.read_position()
    with Session(farm.engine) as db, db.begin():
        db.add_all([Cow(barn=Barn(id=1)), Visit(id=1, count=1)])

    for name, (handler, expected) in HANDLERS.items():
        assert (write(handler, old), write(handler, farm.guard.read_position())) == (expected, CREATED), name
    assert farm.person.execute("SELECT max(edits) FROM animals").fetchone() == (0,)
