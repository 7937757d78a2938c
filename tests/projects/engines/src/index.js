// The work by which `make bench` compares the engines.

import { createElement as element } from "react";
import { renderToString } from "react-dom/server.edge";

const products = Array.from({ length: 200 }, (_, id) => ({ id, name: `Product <${id}>`, price: id * 1.25 }));

const Row = ({ id, name, price }) =>
  element(
    "tr",
    { className: id % 2 ? "odd" : "even" },
    element("td", null, element("a", { href: `/products/${id}` }, name)),
    element("td", { style: { textAlign: "right" } }, price.toFixed(2)),
  );

const Page = () => element("table", null, element("tbody", null, products.map((product) => element(Row, { key: product.id, ...product }))));

const ROUTES = {
  "/": () => new Response("Hello"),
  "/react": () => new Response(renderToString(element(Page)), { headers: { "content-type": "text/html" } }),
  "/row": async (env) => Response.json(await env.DB.prepare("SELECT * FROM products WHERE id = ?").bind(1).first()),
};

export default { fetch: (request, env) => ROUTES[new URL(request.url).pathname](env) };
