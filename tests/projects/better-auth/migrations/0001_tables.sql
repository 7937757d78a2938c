CREATE TABLE "user" (
  id text PRIMARY KEY, created_at timestamp NOT NULL, updated_at timestamp NOT NULL,
  name text NOT NULL, email text NOT NULL UNIQUE, email_verified boolean NOT NULL, image text
);
CREATE TABLE session (
  id text PRIMARY KEY, created_at timestamp NOT NULL, updated_at timestamp NOT NULL,
  user_id text NOT NULL REFERENCES "user", token text NOT NULL UNIQUE, expires_at timestamp NOT NULL, ip_address text, user_agent text
);
CREATE TABLE account (
  id text PRIMARY KEY, created_at timestamp NOT NULL, updated_at timestamp NOT NULL,
  user_id text NOT NULL REFERENCES "user", account_id text NOT NULL, provider_id text NOT NULL, password text, scope text,
  id_token text, access_token text, access_token_expires_at timestamp, refresh_token text, refresh_token_expires_at timestamp
);
CREATE TABLE verification (
  id text PRIMARY KEY, created_at timestamp NOT NULL, updated_at timestamp NOT NULL,
  identifier text NOT NULL, value text NOT NULL, expires_at timestamp NOT NULL
);
CREATE TABLE memo (user_id text NOT NULL REFERENCES "user", content text NOT NULL);
