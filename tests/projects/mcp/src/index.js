// A stateless server of the Model Context Protocol, for tests/tests/applications/javascript_projects.rs.

import { McpServer } from "@modelcontextprotocol/sdk/server/mcp.js";
import { WebStandardStreamableHTTPServerTransport } from "@modelcontextprotocol/sdk/server/webStandardStreamableHttp.js";
import { z } from "zod";

export default {
  async fetch(request, env) {
    const server = new McpServer({ name: "notes", version: "1.0.0" });
    server.registerTool("remember", { inputSchema: { note: z.string() } }, async ({ note }) => {
      await env.KV.put("note", note);
      return { content: [{ type: "text", text: `remembered ${await env.KV.get("note")}` }] };
    });
    const transport = new WebStandardStreamableHTTPServerTransport({ sessionIdGenerator: undefined });
    await server.connect(transport);
    return transport.handleRequest(request);
  },
};
