// Memos behind the login of better-auth.

import { betterAuth } from "better-auth";
import { drizzleAdapter } from "better-auth/adapters/drizzle";
import { eq } from "drizzle-orm";
import { withDatabase } from "./database.js";

export default {
  fetch: (request, env) =>
    withDatabase(env, async (db, settings) => {
      const { origin, pathname } = new URL(request.url);
      const database = drizzleAdapter(db, settings);
      const auth = betterAuth({ baseURL: origin, database, emailAndPassword: { enabled: true } });
      if (pathname !== "/api/memos") return auth.handler(request);

      const session = await auth.api.getSession({ headers: request.headers });
      if (!session) return Response.json({ message: "Not logged in" }, { status: 401 });
      const [{ memo }, userId] = [settings.schema, session.user.id];
      if (request.method === "POST") await db.insert(memo).values({ userId, content: (await request.json()).content });
      return Response.json(await db.select().from(memo).where(eq(memo.userId, userId)));
    }),
};
