"""Stores the artifact that each release points to, with FastAPI and SQLAlchemy. See README.md."""

import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import psycopg
from fastapi import Depends, FastAPI, Response
from pydantic import BaseModel
from ringfence.guard import Guard, Rejection, Write, version_headers
from ringfence.guard.fastapi import guarded, install
from ringfence.names import is_resource_id
from sqlalchemy import BigInteger, Text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

DATABASE_URL = os.environ["DATABASE_URL"]
IMMUTABLE = re.compile(r"sha256:[0-9a-fA-F]{64}|[0-9a-fA-F]{40}|[0-9]+\.[0-9]+\.[0-9]+")

engine = create_async_engine(
    "postgresql+psycopg://",
    # Without prepared statements, the service also works behind PgBouncer.
    async_creator=lambda: psycopg.AsyncConnection.connect(DATABASE_URL, prepare_threshold=None),
)
guard = Guard(DATABASE_URL)


class Base(DeclarativeBase):
    pass


class Release(Base):
    __tablename__ = "releases"

    id: Mapped[str] = mapped_column(Text, primary_key=True)
    version: Mapped[int] = mapped_column(BigInteger)
    artifact: Mapped[str] = mapped_column(Text)


class Pointer(BaseModel, extra="forbid"):
    artifact: str


async def open_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as session:
        yield session


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with guard.lifespan():
        yield
    await engine.dispose()


Session = Annotated[AsyncSession, Depends(open_session)]
app = FastAPI(lifespan=lifespan)
install(app)


@app.get("/v1/releases/{id}")
async def read(id: str, session: Session, response: Response) -> Pointer:
    if not is_resource_id(id) or not (release := await session.get(Release, id)):
        raise Rejection("not_found", "release not found")
    response.headers.update(version_headers(release.version))
    return Pointer(artifact=release.artifact)


@app.put("/v1/releases/{id}")
@guarded(guard, "release/{id}", "deploy", previews=True)
async def deploy(id: str, pointer: Pointer, session: Session, write: Write) -> Pointer:
    if not IMMUTABLE.fullmatch(pointer.artifact):
        raise Rejection("mutable_reference", "use a digest, a full commit ID or an exact version")
    release = await session.get(Release, id, with_for_update=True) or Release(id=id)
    release.version = write.next_version(release.version)
    release.artifact = pointer.artifact
    write.changed("artifact")
    session.add(release)
    return pointer
