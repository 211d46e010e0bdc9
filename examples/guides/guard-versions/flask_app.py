"""A guarded Flask service. Start it with `flask --app flask_app run --port 8080`."""

from flask import Flask, request
from flask.typing import ResponseReturnValue
from flask_sqlalchemy import SQLAlchemy
from ringfence.guard import Guard, Write
from ringfence.guard.flask import guarded, install

from models import Base, Note

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = "postgresql+psycopg:///notes"
db = SQLAlchemy(app, model_class=Base)
guard = Guard(app.config["SQLALCHEMY_DATABASE_URI"])


@app.put("/v1/notes/<id>")
@guarded(guard, "note/{id}", "edit", database=db.session)
def edit(write: Write, id: str) -> ResponseReturnValue:
    note = db.session.get(Note, id) or Note(id=id)
    note.version = write.next_version(note.version)
    note.text = request.get_json()["text"]
    db.session.add(note)
    if not note.text:
        return {"error": "the text is empty"}, 422  # This rolls back.
    return {"text": note.text}


with app.app_context():
    db.create_all()
install(app)
