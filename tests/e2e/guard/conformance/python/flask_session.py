"""Flask with Flask-SQLAlchemy. A `before_request` hook loads the note."""

from typing import Any

import _notes
from _models import Base, Note
from flask import Flask, g, request
from flask_sqlalchemy import SQLAlchemy
from ringfence.guard import Guard, Write
from ringfence.guard.flask import guarded, install
from sqlalchemy.exc import OperationalError

guard = Guard(_notes.DATABASE_URL, jwks=_notes.JWKS)
app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = _notes.url_for("psycopg")
db = SQLAlchemy(app, model_class=Base, engine_options={"pool_size": 40})


@app.before_request
def load() -> None:
    if request.view_args:
        try:
            g.note = db.session.get(Note, request.view_args["id"])
        except OperationalError:
            # The guard does not catch an error in a hook, so let it meet the outage itself.
            db.session.rollback()


def save(write: Write, id: str) -> Any:
    text, fault = write.command["text"], write.command.get("fault")
    note = g.note or Note(id=id)
    note.version, note.text = write.next_version(note.version), text
    db.session.add(note)
    _notes.edit(_notes.session_handle(db.session), id, fault)
    if fault == "status":
        return {"error": "no"}, 409
    if fault == "stream":
        return _notes.chunks(), {"content-type": "application/json"}
    return {"text": text}, _notes.status_for(write), _notes.location(id)


@app.put("/v1/notes/<id>")
@guarded(guard, "note/{id}", "edit", database=db.session, previews=True, command_headers=["X-Mode"])
def put(write: Write, id: str) -> Any:
    return save(write, id)


@app.post("/v1/notes/<id>/form")
@guarded(guard, "note/{id}", "edit", database=db.session, form=True)
def submit(write: Write, id: str) -> Any:
    return save(write, id)


@app.post("/v1/notes/<id>/charges")
@guarded(guard, "note/{id}", "charge", database=db.session, versioned=False, effect=_notes.CHARGE)
def charge(write: Write, id: str) -> Any:
    return _notes.charge(write.claim(), id, write.command["reference"]), 201


app.get("/v1/notes/<id>")(_notes.show)
app.get("/v1/notes/<id>/charges")(_notes.charges)
install(app)
guard.start()
app.run("127.0.0.1", _notes.PORT, load_dotenv=False)
