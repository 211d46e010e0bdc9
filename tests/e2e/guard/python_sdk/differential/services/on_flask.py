"""Flask with Flask-SQLAlchemy."""

from _session import edit, show, url_for
from _shared import PORT, RESOURCE, ask_cache, guard, if_guarded, tenant_of
from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from ringfence.guard.flask import etag, guarded, install

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = url_for("psycopg")
db = SQLAlchemy(app)


@app.before_request
def set_tenant() -> None:
    db.session.info["tenant"] = tenant_of(request)


@app.get("/sync/<int:id>")
@if_guarded(etag(guard, RESOURCE))
def read(id: int) -> tuple[str, int]:
    return "", show(db.session(), id)


@app.put("/sync/<int:id>")
@if_guarded(guarded(guard, RESOURCE, "edit", database=db.session, protected=True))
def put(id: int) -> tuple[str, int]:
    return "", edit(db.session(), id, request.get_json(), lambda: ask_cache().result())


if_guarded(install)(app)
app.run("127.0.0.1", PORT)
