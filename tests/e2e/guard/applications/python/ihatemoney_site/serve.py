"""Guards the bills of I Hate Money. Agents have a project's token, and people have its password."""
# mypy: ignore-errors

import os

from ihatemoney.api.common import BillHandler, BillsHandler, db  # +
from ihatemoney.currency_convertor import CurrencyConverter
from ihatemoney.run import create_app
from ringfence.guard import Guard, migrate  # +
from ringfence.guard.flask import etag, guarded, install  # +

URL = "postgresql+psycopg://"


class Settings:
    MAIL_SUPPRESS_SEND = True
    SECRET_KEY = "test"
    SQLALCHEMY_DATABASE_URI = URL


CurrencyConverter.api_url = ""  # A test must never fetch exchange rates.
app = create_app(Settings, instance_path=os.getcwd())

# The application also runs its own migrations when it starts.
with app.app_context(), db.engine.begin() as connection:  # +
    migrate(connection)  # +
    connection.exec_driver_sql("SELECT ringfence.protect('bill', 'bill/{id}')")  # +
    connection.exec_driver_sql("SELECT ringfence.protect('billowers', 'bill/{bill_id}')")  # +

guard = Guard(URL, agent=lambda r: None if r.authorization.username else r.view_args["project_id"])  # +
options = {"database": db.session, "protected": True}  # +
BillHandler.get = etag(guard, "bill/{bill_id}")(BillHandler.get)  # +
BillsHandler.post = guarded(guard, "bills/new", "create", versioned=False, **options)(BillsHandler.post)  # +
BillHandler.put = guarded(guard, "bill/{bill_id}", "edit", **options)(BillHandler.put)  # +
BillHandler.delete = guarded(guard, "bill/{bill_id}", "delete", **options)(BillHandler.delete)  # +
install(app)  # +

app.run("127.0.0.1", int(os.environ["PORT"]))
