"""The table of the FastAPI and Flask services. `version` counts the changes of a note."""

from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"

    id: Mapped[str] = mapped_column(primary_key=True)
    version: Mapped[int]
    text: Mapped[str]
