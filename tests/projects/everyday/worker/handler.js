// Handlers that need no store, so that Node.js can run them, too.

export async function json(request) {
  const orders = await request.json();
  return Response.json(orders.map((order) => ({ ...order, total: order.price * order.count })));
}

export function log() {
  for (let line = 0; line < 1000; line++) console.log(`order ${line} has been packed, and waits for its carrier`);
  return new Response("logged");
}
