"""The handler's statements on SQLAlchemy."""

from collections.abc import Callable
from typing import Any

from _shared import DATABASE_URL
from sqlalchemy import Connection, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session


def url_for(driver: str) -> str:
    return DATABASE_URL.replace("postgresql:", f"postgresql+{driver}:")


@event.listens_for(Session, "after_begin")
def _set_tenant(session: Session, _: object, connection: Connection) -> None:
    tenant = session.info.get("tenant", "")
    connection.execute(text("SELECT set_config('app.tenant', :tenant, true)"), {"tenant": tenant})


def show(db: Session, id: int) -> int:
    return 200 if db.scalar(text("SELECT id FROM items WHERE id = :id"), {"id": id}) else 404


def edit(db: Session, id: int, body: dict[str, Any], wait_for_cache: Callable[[], object]) -> int:
    wait_for_cache()
    if show(db, id) == 404:
        return 404

    insert = text("INSERT INTO edits (item, token) VALUES (:id, :token)")
    try:
        db.execute(insert, {"id": id, "token": body["draft"]})
    except IntegrityError:
        db.rollback()
        db.execute(insert, {"id": id, "token": body["token"]})

    wait_for_cache()
    db.execute(text("UPDATE items SET count = count + 1 WHERE id = ANY (:ids)"), {"ids": [id, *body["also"]]})
    db.commit()
    return 200
