export const probes = {
  plain: async ({ servers }) => (await (await fetch(`${servers.http}/echo`)).json()).method,
};
