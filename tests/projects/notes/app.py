"""Notes behind a login, with SQLAlchemy: in a SQLite file, or in the database of `DATABASE_URL`."""

import os
from datetime import datetime

from flask import Flask, abort, redirect, render_template_string, request, session
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import ForeignKey, func, select
from sqlalchemy.orm import Mapped, mapped_column
from werkzeug.security import check_password_hash, generate_password_hash

PAGE = """
<form method="post">
  {% if "user" in session %}
    <label>Note <input name="text"></label> <button formaction="/notes">Save</button>
  {% else %}
    <label>Name <input name="name"></label> <label>Password <input name="password" type="password"></label>
    <button formaction="/register">Register</button> <button formaction="/login">Log in</button>
  {% endif %}
</form>
<p>{{ request.args.message }}</p>
<ul>{% for note in notes %}<li>{{ note.text }} ({{ note.written.year }}){% endfor %}</ul>
"""

app = Flask(__name__)
app.secret_key = os.environ["SECRET_KEY"]
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ.get("DATABASE_URL", "sqlite:///notes.db")
db = SQLAlchemy(app)


class Author(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    password: Mapped[str]


class Note(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    author: Mapped[int] = mapped_column(ForeignKey(Author.id))
    text: Mapped[str]
    written: Mapped[datetime] = mapped_column(server_default=func.now())


@app.cli.command("init-db")
def init_db():
    db.create_all()


@app.get("/")
def index():
    return render_template_string(PAGE, notes=db.session.scalars(select(Note).filter_by(author=session.get("user"))))


@app.post("/register")
def register():
    db.session.add(Author(name=request.form["name"], password=generate_password_hash(request.form["password"])))
    db.session.commit()
    return redirect("/?message=Welcome")


@app.post("/login")
def login():
    author = db.one_or_404(select(Author).filter_by(name=request.form["name"]))
    if not check_password_hash(author.password, request.form["password"]):
        abort(401)
    session["user"] = author.id
    return redirect("/")


@app.post("/notes")
def write():
    db.session.add(Note(author=db.get_or_404(Author, session["user"]).id, text=request.form["text"]))
    db.session.commit()
    return redirect("/")
