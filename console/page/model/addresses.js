// The URLs at which Services are reached: by Ingresses, HTTPRoutes, load balancers and cluster IPs.

import { append, keyOf } from './collections.js';

/** Ports that serve HTTP unless their name or `appProtocol` says otherwise. */
const HTTP_PORTS = [80, 3000, 8000, 8080];

/**
 * Maps `NAMESPACE/SERVICE` to its addresses `{ text, href, isLocalOnly, via, rank }`. The lowest rank is the most public
 * one. Only HTTP and HTTPS have an `href`. With `isLocalOnly`, it works only on the cluster's hosts.
 */
export function serviceAddresses({ services, ingresses, gateways, httpRoutes }) {
  const addresses = new Map();
  const add = (namespace, name, found) => found && append(addresses, keyOf(namespace, name), found);
  const gatewaysByKey = new Map(gateways.map((gateway) => [keyOf(gateway.namespace, gateway.name), gateway]));
  for (const ingress of ingresses) addIngress(ingress, add);
  for (const route of httpRoutes) addHttpRoute(route, gatewaysByKey, add);
  for (const { namespace, name, ports, loadBalancer, clusterIP } of services) {
    for (const port of ports) {
      const target = { scheme: schemeOf(port), port: port.port };
      add(namespace, name, address({ ...target, host: loadBalancer }, `Load balancer ${name}`, 1));
      add(namespace, name, address({ ...target, host: clusterIP, isInternal: true }, `Service ${name}`, 2));
    }
  }
  return addresses;
}

/** The address in an Application's `status.url`. Unless that is public, only pods can resolve its name. */
export function applicationAddress(url, isPublic) {
  if (!url) return undefined;
  const [, scheme, host, port] = (isPublic && /^(https?):\/\/([\w.-]+)(?::(\d+))?$/.exec(url)) || [];
  return address({ scheme, host, port: port && Number(port) }, 'Gateway', 0) ?? { text: url, via: 'In the cluster', rank: 2 };
}

export const isLoopback = (host) => /^(127(\.\d+){3}|\[?::1\]?|(.*\.)?localhost)$/.test(host);

function addIngress({ namespace, name, spec, address: ingressAddress }, add) {
  const fallback = { http: { paths: [{ backend: spec.defaultBackend }] } };
  for (const rule of [...(spec.rules ?? []), fallback]) {
    const hasTls = spec.tls?.some((tls) => tls.hosts?.includes(rule.host));
    for (const { path, backend } of rule.http?.paths ?? []) {
      const target = { scheme: hasTls ? 'https' : 'http', host: rule.host ?? ingressAddress, ip: ingressAddress, path };
      if (backend?.service) add(namespace, backend.service.name, address(target, `Ingress ${name}`, 0));
    }
  }
}

function addHttpRoute({ namespace, name, spec }, gateways, add) {
  for (const parent of spec.parentRefs ?? []) {
    const gateway = gateways.get(keyOf(parent.namespace ?? namespace, parent.name));
    const listeners = (gateway?.listeners ?? [])
      .filter(({ protocol }) => protocol === 'HTTP' || protocol === 'HTTPS')
      .filter(({ name, port }) => name === (parent.sectionName ?? name) && port === (parent.port ?? port));
    // The user may not be allowed to read a Gateway of another namespace.
    const listener = gateway ? (listeners.find(({ protocol }) => protocol === 'HTTPS') ?? listeners[0]) : {};
    if (!listener) continue;
    const host = spec.hostnames?.[0] ?? listener.hostname ?? gateway?.address;
    for (const rule of spec.rules ?? []) {
      const scheme = listener.protocol === 'HTTPS' ? 'https' : 'http';
      const path = rule.matches?.[0]?.path?.value;
      const target = { scheme, host, ip: gateway?.address, port: listener.port, path, isGuess: !gateway };
      for (const backend of rule.backendRefs ?? []) {
        // Anybody can name a Service of another namespace, and would choose the link that is shown for it.
        if ((backend.namespace ?? namespace) !== namespace) continue;
        add(namespace, backend.name, address(target, `HTTPRoute ${name}`, 0));
      }
    }
  }
}

function schemeOf({ port, name = '', appProtocol }) {
  const protocol = appProtocol ?? name;
  if (protocol.startsWith('https') || (!appProtocol && port === 443)) return 'https';
  if (/^(http|web)/.test(protocol) || (!appProtocol && HTTP_PORTS.includes(port))) return 'http';
}

/** Whoever writes a status chooses `host`, so only plain names and addresses become links. `ip` is the one behind it. */
function address({ scheme, host, ip = host, port, path = '/', isInternal = false, isGuess = false }, via, rank) {
  if (!host) return undefined;
  const isIpv6 = /^[\da-f]*:[\da-f]*:[\da-f:.]*$/i.test(host);
  const hasDefaultPort = port === undefined || port === { http: 80, https: 443 }[scheme];
  const authority = `${isIpv6 ? `[${host}]` : host}${hasDefaultPort ? '' : `:${port}`}`;
  const text = scheme ? `${scheme}://${authority}${path === '/' ? '' : path}` : authority;
  const isLink = scheme && (isIpv6 || /^[\w.-]+$/.test(host)) && /^\/[\w.~%/-]*$/.test(path);
  // A cluster without root has loopback addresses, and cannot listen on the ports below 1024.
  const isClosed = ip.startsWith('127.') && (port ?? 80) < 1024;
  const href = isLink && !isClosed && !isGuess ? text : undefined;
  return { text, href, isLocalOnly: isInternal || isLoopback(host) || isLoopback(ip), via, rank };
}
