"""An existing MCP server, whose tools know nothing of the guard."""

from mcp.server.mcpserver import MCPServer
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DATABASE_URL = "postgresql+psycopg:///notes"
engine = create_engine(DATABASE_URL)
server = MCPServer("notes")


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"

    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]


@server.tool()
def get_note(id: int) -> str:
    with Session(engine) as session:
        return session.get_one(Note, id).text


@server.tool()
def edit_note(id: int, text: str) -> str:
    with Session(engine) as session:
        session.get_one(Note, id).text = text
        session.commit()
    return text
