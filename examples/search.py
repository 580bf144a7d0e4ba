"""Full-text search on JSON documents. A search sees every acknowledged write, so it need not wait for the index.

Usage:
    python examples/search.py QUERY
"""

import argparse
import os
from typing import Any

import redis
from redis.commands.search.field import NumericField, TagField, TextField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query

INDEX = "example:books"
PREFIX = "example:book:"
BOOKS = [
    ("Three Men in a Boat", "Three friends row up the river Thames.", 1889, ["travel", "comedy"]),
    ("Life on the Mississippi", "A steamboat pilot learns to read rivers.", 1883, ["travel", "memoir"]),
    ("Heart of Darkness", "A sailor follows a river in search of a trader.", 1899, ["novella"]),
    ("The Time Machine", "An inventor visits the distant future.", 1895, ["novella"]),
]


def create_index(client: redis.Redis) -> None:
    fields = [
        TextField("$.title", as_name="title"),
        TextField("$.summary", as_name="summary"),
        NumericField("$.year", as_name="year"),
        TagField("$.tags[*]", as_name="tags"),
    ]
    definition = IndexDefinition(prefix=[PREFIX], index_type=IndexType.JSON)
    try:
        client.ft(INDEX).create_index(fields, definition=definition)
    except redis.ResponseError as error:
        if "already exists" not in str(error):
            raise


def store_books(client: redis.Redis) -> None:
    for number, (title, summary, year, tags) in enumerate(BOOKS, 1):
        book: dict[str, Any] = {"title": title, "summary": summary, "year": year, "tags": tags}
        client.json().set(f"{PREFIX}{number}", "$", book)


def search(client: redis.Redis, text: str) -> None:
    """Prints the first ten matches by year."""
    query = Query(text).return_fields("title", "year").sort_by("year")
    for book in client.ft(INDEX).search(query).docs:
        print(book.year, book.title)


def main() -> None:
    parser = argparse.ArgumentParser(description="Searches a few books.")
    parser.add_argument("query", help="such as 'river @tags:{travel} @year:[1880 1890]'")
    arguments = parser.parse_args()

    client = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))
    create_index(client)
    store_books(client)
    search(client, arguments.query)


if __name__ == "__main__":
    main()
