"""Responds with a variable, a counter in the default store, and a counter in SQLite."""

from spin_sdk import http, key_value, sqlite, util, variables


async def count_in_store():
    with await key_value.open_default() as store:
        count = int(await store.get("visits") or b"0") + 1
        await store.set("visits", str(count).encode())
        return count


async def query(database, statement, *parameters):
    _columns, rows, result = await database.execute(statement, list(parameters))
    return await util.collect((rows, result))


async def count_in_database(path):
    with await sqlite.Connection.open_default() as database:
        await query(database, "CREATE TABLE IF NOT EXISTS visits (path TEXT)")
        await query(database, "INSERT INTO visits VALUES (?)", sqlite.Value_Text(path))
        rows = await query(database, "SELECT count(*) FROM visits")
        return rows[0].values[0].value


class HttpHandler(http.Handler):
    async def handle_request(self, request):
        text = f"{await variables.get('greeting')} {await count_in_store()} {await count_in_database(request.uri)}"
        return http.Response(200, {}, text.encode())
