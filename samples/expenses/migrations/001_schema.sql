CREATE TABLE statements (
    -- AUTOINCREMENT never reuses an id, so a late message cannot refer to another statement.
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    name TEXT NOT NULL UNIQUE,
    uploaded_at TEXT NOT NULL DEFAULT (datetime()),
    state TEXT NOT NULL DEFAULT 'waiting' CHECK (state IN ('waiting', 'imported', 'failed')),
    error TEXT,
    has_file INTEGER NOT NULL DEFAULT TRUE
) STRICT;

CREATE TABLE expenses (
    statement_id INTEGER NOT NULL REFERENCES statements ON DELETE CASCADE,
    position INTEGER NOT NULL,
    date TEXT NOT NULL,
    category TEXT NOT NULL,
    cents INTEGER NOT NULL,
    description TEXT NOT NULL,
    -- With this key, an import that runs twice adds each expense once.
    PRIMARY KEY (statement_id, position)
) STRICT;

CREATE INDEX expenses_by_date ON expenses (date);
