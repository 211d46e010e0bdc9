"""`protect_models` for SQLAlchemy, SQLModel and Flask-SQLAlchemy."""

import flask
import flask_sqlalchemy
import pytest
import sqlmodel
from ringfence import ConfigurationError
from ringfence.guard.sqlalchemy import protect_models
from sqlalchemy import (
    Column,
    DateTime,
    ForeignKey,
    ForeignKeyConstraint,
    Integer,
    MetaData,
    NullPool,
    Table,
    UniqueConstraint,
    create_engine,
    func,
)
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import registry

from ..library.support import url_of

PARTS = ["recipe_tags.recipe_id", "steps.recipe_id", "step_notes.step_id"]
PROTECTED = "SELECT template FROM ringfence.protected_tables ORDER BY table_name"


def key():
    return Column("id", Integer, primary_key=True)


def link(name, parent, **options):
    return Column(name, ForeignKey(f"{parent}.id"), **options)


@pytest.fixture
def metadata():
    metadata = MetaData()
    changed = Column("changed", DateTime, onupdate=func.now())
    Table("recipes", metadata, key(), changed, Column("views", Integer), link("origin_id", "recipes"))
    Table("tags", metadata, key())
    Table("recipe_tags", metadata, link("recipe_id", "recipes"), link("tag_id", "tags"))
    Table("steps", metadata, key(), link("recipe_id", "recipes", nullable=False))
    Table("step_notes", metadata, key(), link("step_id", "steps", nullable=False))
    return metadata


def engine_for(dsn, driver="psycopg"):
    return create_engine(url_of(dsn, driver), poolclass=NullPool)


def test_create_all_names_a_resource_for_every_table(metadata, dsn, postgres):
    protect_models(metadata, prefix="food", parts=PARTS, independent=["recipes.views"])
    metadata.create_all(engine_for(dsn))

    assert postgres.sql(dsn, PROTECTED).split() == [
        "food/recipes/{recipe_id}",
        "food/recipes/{id}",
        "food/step_notes/{step_id}",  # A grandchild, which lacks the recipe's key.
        "food/recipes/{recipe_id}",
        "food/tags/{id}",
    ]
    columns = "SELECT ignore, independent FROM ringfence.installed_recorders() WHERE ignore <> '{}'"
    assert postgres.sql(dsn, columns) == "{changed}|{views}"


def test_the_candidates_for_a_parent_are_code_to_paste(metadata):
    Table("cakes", metadata, link("id", "recipes", primary_key=True))
    with pytest.raises(ConfigurationError) as raised:
        protect_models(metadata, prefix="food")

    code = str(raised.value).partition(":\n")[2]
    assert code == 'parts=[\n    "recipe_tags.recipe_id",  # or "recipe_tags.tag_id"\n    "cakes.id",\n]'
    protect_models(metadata, prefix="food", **eval(f"dict({code})"))


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"prefix": "food/**"}, "such as `shop`"),
        ({"exclude": ["recipe"]}, r"use one of \['recipe_tags'"),
        ({"exclude": ["steps"]}, "'steps', which is not a protected table"),
        ({"ignore": ["tags.name"]}, r"use one of \['id'\]"),
        ({"parts": [*PARTS, "recipe_tags.tag_id"]}, "exactly one resource"),
        ({"parts": [*PARTS, "recipes.origin_id"]}, "not a required foreign key"),
        ({"parts": [*PARTS, "tags.id"]}, "not a foreign key"),
        ({"resources": {"tags": "tag/{name}"}}, r"some of the columns \['id'\]"),
    ],
)
def test_a_wrong_option_names_its_remedy(metadata, options, advice):
    with pytest.raises(ConfigurationError, match=advice):
        protect_models(metadata, **{"prefix": "food", "parts": PARTS, **options})


@pytest.mark.parametrize("driver", ["psycopg", pytest.param("psycopg2", marks=pytest.mark.matrix)])
def test_migrate_follows_the_schema_but_renames_no_resource(metadata, dsn, postgres, driver):
    def migrate(**options):
        with engine_for(dsn, driver).connect() as connection:
            protect_models(metadata, prefix="food", parts=PARTS, **options).migrate(connection)

    # The database is at an earlier revision than the models.
    postgres.sql(dsn, "CREATE TABLE tags (id int PRIMARY KEY); INSERT INTO tags VALUES (1)")
    migrate()
    version = postgres.sql(dsn, "SELECT ringfence.version('food/tags/1')")
    migrate()
    assert postgres.sql(dsn, PROTECTED) == "food/tags/{id}"
    assert postgres.sql(dsn, "SELECT ringfence.version('food/tags/1')") == version

    postgres.sql(dsn, "ALTER TABLE tags DISABLE TRIGGER USER; ALTER TABLE tags ENABLE TRIGGER USER")
    migrate()
    assert int(postgres.sql(dsn, "SELECT ringfence.version('food/tags/1')")) > int(version)

    with pytest.raises(ConfigurationError, match=r"SELECT ringfence.unprotect\('public.tags'\)"):
        migrate(resources={"tags": "tag/{id}"})

    postgres.sql(dsn, "DROP TABLE tags; CREATE TABLE recipes (id int PRIMARY KEY)")
    migrate()
    assert postgres.sql(dsn, PROTECTED) == "food/recipes/{id}"


def test_a_foreign_key_to_a_unique_column_makes_no_part(metadata):
    Table("cooks", metadata, key(), Column("badge", Integer, unique=True))
    Table("shifts", metadata, key(), Column("badge", ForeignKey("cooks.badge")))
    with pytest.raises(ConfigurationError, match=r"shifts: .* lacks the key of food/cooks/\{id\}"):
        protect_models(metadata, prefix="food", parts=[*PARTS, "shifts.badge"])
    protect_models(metadata, prefix="food", parts=PARTS)


@pytest.mark.matrix
def test_a_grandchild_with_the_resources_key_is_a_part(metadata, dsn, postgres):
    UniqueConstraint(*metadata.tables["steps"].columns)
    own = (Column(name, Integer, nullable=False) for name in ("step", "recipe"))
    step = ForeignKeyConstraint(["step", "recipe"], ["steps.id", "steps.recipe_id"])
    Table("timers", metadata, key(), *own, step)

    protect_models(metadata, prefix="food", parts=[*PARTS, "timers.step"])
    metadata.create_all(engine_for(dsn))
    assert postgres.sql(dsn, PROTECTED).split()[-1] == "food/recipes/{recipe}"


@pytest.mark.matrix
def test_the_owner_chooses_the_resources_of_a_renamed_table(dsn, postgres):
    def create(name, **options):
        protect_models(Table(name, MetaData(), key()).metadata, prefix="food", **options).migrate(connection)

    with engine_for(dsn).connect() as connection:
        postgres.sql(dsn, "CREATE TABLE tags (id int PRIMARY KEY)")
        create("tags")
        postgres.sql(dsn, "ALTER TABLE tags RENAME TO labels")
        with pytest.raises(ConfigurationError, match=r"SELECT ringfence\.unprotect"):
            create("labels")
        create("labels", resources={"labels": "food/tags/{id}"})
    assert postgres.sql(dsn, PROTECTED) == "food/tags/{id}"


@pytest.mark.matrix
@pytest.mark.anyio
async def test_sqlmodel_on_asyncpg(dsn, postgres):
    class Base(sqlmodel.SQLModel, registry=registry()):
        pass

    class Hero(Base, table=True):
        id: int = sqlmodel.Field(primary_key=True)

    protect_models(Base, prefix="comic")
    async with create_async_engine(url_of(dsn, "asyncpg"), poolclass=NullPool).begin() as connection:
        for _ in range(2):
            await connection.run_sync(Base.metadata.create_all)
    assert postgres.sql(dsn, PROTECTED) == "comic/hero/{id}"


@pytest.mark.matrix
def test_flask_sqlalchemy(dsn, postgres):
    app = flask.Flask(__name__)
    app.config |= {
        "SQLALCHEMY_DATABASE_URI": url_of(dsn),
        "SQLALCHEMY_ENGINE_OPTIONS": {"poolclass": NullPool},
    }
    db = flask_sqlalchemy.SQLAlchemy(app)

    class User(db.Model):
        id = key()

    protect_models(db.Model, prefix="blog")
    with app.app_context():
        db.create_all()
    assert postgres.sql(dsn, PROTECTED) == "blog/user/{id}"


def test_the_applications_tests_can_create_the_tables_on_sqlite(metadata):
    protect_models(metadata, prefix="food", parts=PARTS)
    with create_engine("sqlite://", poolclass=NullPool).begin() as connection:
        metadata.create_all(connection)
        assert connection.execute(metadata.tables["tags"].select()).all() == []
