"""A list of notes in PostgreSQL. POST adds a note, and GET lists all. It is an example, and has no login.

    notes.py migrate    applies the files of migrations/ that the database lacks
    notes.py serve      answers on port 8000
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg  # type: ignore[import-not-found]  # Only the image has it.


def connect() -> psycopg.Connection:
    password = Path("/run/secrets/db-password").read_text().strip()
    return psycopg.connect(host="db", dbname="notes", user="postgres", password=password, connect_timeout=5)


def migrate() -> None:
    """Applies all new files in one transaction, so that a failure changes nothing."""
    with connect() as database:
        database.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
        for file in sorted(Path("migrations").glob("*.sql")):
            is_new = database.execute("INSERT INTO migrations VALUES (%s) ON CONFLICT DO NOTHING", [file.name]).rowcount
            if is_new:
                print("applying", file.name, flush=True)
                database.execute(file.read_text())


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        with connect() as database:
            rows = database.execute("SELECT text FROM notes ORDER BY id").fetchall()
        self.answer("".join(f"- {text}\n" for (text,) in rows))

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        with connect() as database:
            database.execute("INSERT INTO notes (text) VALUES (%s)", [text])
        self.answer("saved\n")

    def answer(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())


if sys.argv[1:] == ["migrate"]:
    try:
        migrate()
    except psycopg.Error as error:
        sys.exit(str(error))
else:
    ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
