# Cases for the validation rules of kinds.yaml. Each value takes the place of VALUE in `spec`.
# An invalid value is listed with a part of the expected error.

- kind: GatewayClass
  spec: { controllerName: VALUE }
  valid: [example.com/gateway]
  invalid: [[gateway, controllerName], [Example.com/gateway, controllerName]]

- kind: Gateway
  spec: { gatewayClassName: naru, listeners: VALUE }
  valid: &validListeners
    - [{ name: a, port: 53, protocol: TCP }, { name: b, port: 53, protocol: UDP }]
    - [{ name: a, port: 80, protocol: HTTP }, { name: b, port: 80, protocol: HTTP, hostname: b.org }]
    - [{ name: a, port: 80, protocol: HTTP, hostname: a.org }, { name: b, port: 80, protocol: HTTP, hostname: b.org }]
    - [{ name: a, port: 443, protocol: HTTPS }, { name: b, port: 1, protocol: example.com/Other }]
    - [{ name: a, port: 443, protocol: HTTPS, tls: { options: { a: b } } }]
    - [{ name: a, port: 443, protocol: TLS, tls: { mode: Passthrough } }]
  invalid: &invalidListeners
    - [[{ name: a, port: 80, protocol: HTTP }, { name: b, port: 80, protocol: HTTP }], "same port, protocol"]
    - [[{ name: a, port: 80, protocol: HTTP, hostname: a.org }, { name: b, port: 80, protocol: HTTP, hostname: a.org }], "same port, protocol"]
    - [[{ name: a, port: 80, protocol: HTTP }, { name: a, port: 81, protocol: HTTP }], Duplicate]
    - [[{ name: Web, port: 80, protocol: HTTP }], ".name"]
    - [[{ name: a, port: 80, protocol: "H T" }], ".protocol"]
    - [[{ name: a, port: 80, protocol: UDP, tls: { mode: Passthrough } }], cannot have tls]
    - [[{ name: a, port: 80, protocol: TCP, hostname: a.org }], cannot have a hostname]
    - [[{ name: a, port: 443, protocol: HTTPS, tls: { mode: Passthrough } }], use the protocol TLS]
    - [[{ name: a, port: 443, protocol: TLS }], needs tls]
    - [[{ name: a, port: 443, protocol: HTTPS, tls: { certificateRefs: [] } }], needs certificateRefs]
    - [[{ name: a, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: a, namespace: a.b }] } }], ".namespace"]
    - [[{ name: a, port: 80, protocol: HTTP, allowedRoutes: { kinds: [{ kind: a/b }] } }], ".kind"]

- kind: ListenerSet
  spec: { parentRef: { name: edge }, listeners: VALUE }
  valid: *validListeners
  invalid: *invalidListeners

- kind: Gateway
  spec: { gatewayClassName: naru, listeners: [{ name: a, port: 80, protocol: HTTP }], addresses: VALUE }
  valid:
    - [{ value: 192.0.2.1 }, { value: "2001:db8::1" }, { type: Hostname, value: a.org }, { type: IPAddress }, { type: IPAddress }]
    - [{ type: example.com/pool, value: "any thing" }, { type: example.com/pool, value: "any thing" }]
  invalid:
    - [[{ value: "192.0.2.1:80" }], not an IP address]
    - [[{ type: Hostname, value: "*a/b" }], not a hostname]
    - [[{ value: 192.0.2.1 }, { value: 192.0.2.1 }], twice]
    - [[{ type: Pool, value: a }], ".type"]

- kind: Gateway
  spec: { gatewayClassName: naru, listeners: [{ name: a, port: 80, protocol: HTTP }], infrastructure: VALUE }
  valid: [{ labels: { example.com/team: web, empty: "" }, annotations: { Note_1: "any thing" } }]
  invalid:
    - [{ labels: { "a b": web } }, a key is a name]
    - [{ annotations: { a/b/c: web } }, a key is a name]
    - [{ labels: { team: "a b" } }, should match]

- kind: HTTPRoute
  spec: { parentRefs: VALUE }
  valid:
    - [{ name: a, sectionName: one }, { name: a, sectionName: two }, { name: b }]
    - [{ name: a }, { name: a, namespace: bank }, { name: a, namespace: shop }, { name: a, kind: ListenerSet }]
  invalid:
    - [[{ name: a }, { name: a }], different sectionName]
    - [[{ name: a }, { name: a, sectionName: one }], different sectionName]
    - [[{ name: a, namespace: bank, sectionName: one }, { name: a, namespace: bank, sectionName: one }], different sectionName]
    - [[{ name: a, group: A_B }], ".group"]

- kind: HTTPRoute
  spec: { rules: [{ matches: [{ path: VALUE }] }] }
  valid: [{}, { value: "/a_b/.well-known/..c/%C3%a4/~it's;x=1" }, { type: RegularExpression, value: ".*//[a]" }]
  invalid:
    - [{ value: a }, must start with]
    - [{ value: /a//b }, cannot contain]
    - [{ value: /a/./b }, cannot contain]
    - [{ type: Exact, value: /a/.. }, cannot contain]
    - [{ value: /a%2fb }, cannot contain]
    - [{ value: "/a#b" }, percent-encoded]
    - [{ value: /ä }, percent-encoded]
    - [{ value: /100% }, percent-encoded]

- kind: HTTPRoute
  spec: { rules: VALUE }
  valid:
    - [{ timeouts: { request: 0s, backendRequest: 1h } }, { timeouts: { request: 1m, backendRequest: 60s } }]
    - [{ filters: [&redirect { type: RequestRedirect, requestRedirect: { path: &prefix { type: ReplacePrefixMatch, replacePrefixMatch: /b } } }] }]
    - [{ matches: [{}, {}], filters: [{ type: URLRewrite, urlRewrite: { path: { type: ReplaceFullPath, replaceFullPath: /b } } }] }]
    - [{ backendRefs: [{ name: a, group: example.com, kind: Bucket }] }]
    - [&sixteen { matches: [{}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}, {}] }, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen]
  invalid:
    - [[{ timeouts: { request: 1s, backendRequest: 2s } }], cannot be longer]
    - [[{ backendRefs: [{ name: a }] }], needs a port]
    - [[{ filters: [*redirect], backendRefs: [{ name: a, port: 80 }] }], cannot have backendRefs]
    - [[{ matches: [{}, {}], filters: [*redirect] }], exactly one match]
    - [[{ matches: [{ path: { type: Exact } }], filters: [&rewrite { type: URLRewrite, urlRewrite: { path: *prefix } }] }], exactly one match]
    - [[{ matches: [{}, {}], backendRefs: [{ name: a, port: 80, filters: [*rewrite] }] }], exactly one match]
    - [[{ matches: [{}, {}], backendRefs: [{ name: a, port: 80, filters: [*redirect] }] }], exactly one match]
    - [[{ matches: [{ headers: [{ name: "a b", value: c }] }] }], ".name"]
    - [[*sixteen, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen, *sixteen, {}], at most 128 matches]

- kind: HTTPRoute
  spec: { rules: [{ filters: VALUE }] }
  valid: &validFilters
    - [&mirror { type: RequestMirror, requestMirror: { backendRef: &backend { name: a, port: 80 }, fraction: { numerator: 100 } } }, *mirror]
    - [&cors { type: CORS, cors: { allowOrigins: ["https://*.a.org:8443", "http://b.org", "https://*"], allowMethods: ["*"], allowHeaders: [x-a] } }]
  invalid: &invalidFilters
    - [[{ type: ResponseHeaderModifier, requestHeaderModifier: {} }], field that its type names]
    - [[{ type: CORS }], field that its type names]
    - [[{ type: CORS, cors: {}, urlRewrite: {} }], field that its type names]
    - [[*cors, *cors], can be repeated]
    - [[*redirect, *rewrite], cannot be combined]
    - [[{ type: URLRewrite, urlRewrite: { path: { type: ReplacePrefixMatch, replaceFullPath: /b } } }], needs replacePrefixMatch]
    - [[{ type: RequestMirror, requestMirror: { backendRef: { name: a } } }], needs a port]
    - [[{ type: RequestMirror, requestMirror: { backendRef: *backend, percent: 1, fraction: { numerator: 1 } } }], not both]
    - [[{ type: RequestMirror, requestMirror: { backendRef: *backend, fraction: { numerator: 101 } } }], greater than 1]
    - [[{ type: CORS, cors: { allowOrigins: ["https://*shop.example"] } }], allowOrigins]
    - [[{ type: CORS, cors: { allowOrigins: ["https://a.org/"] } }], allowOrigins]
    - [[{ type: CORS, cors: { allowOrigins: ["*", "https://a.org"] } }], only entry]
    - [[{ type: CORS, cors: { allowMethods: ["*", GET] } }], only entry]
    - [[{ type: CORS, cors: { allowHeaders: ["*", x-a] } }], only entry]
    - [[{ type: CORS, cors: { allowMethods: [get] } }], allowMethods]
    - [[{ type: CORS, cors: { exposeHeaders: ["a b"] } }], exposeHeaders]

- kind: HTTPRoute
  spec: { rules: [{ backendRefs: [{ name: a, port: 80, filters: VALUE }] }] }
  valid: *validFilters
  invalid: *invalidFilters

- kind: GRPCRoute
  spec: { rules: [VALUE] }
  valid:
    - { filters: [*mirror, *mirror] }
    - { matches: [{ method: { service: .shop.v1.Carts } }, { method: { method: Add_1 } }, { method: { type: RegularExpression, method: "A.*" } }] }
  invalid:
    - [{ matches: [{ method: {} }] }, "service, method or both"]
    - [{ matches: [{ method: { service: shop/Carts } }] }, the service is not]
    - [{ matches: [{ method: { method: a.b } }] }, the method is not]
    - [{ filters: [{ type: URLRewrite }] }, Unsupported value]
    - [{ filters: [{ type: RequestMirror }] }, field that its type names]
    - [{ filters: [&headers { type: RequestHeaderModifier, requestHeaderModifier: {} }, *headers] }, can be repeated]

- kind: TLSRoute
  spec: { hostnames: VALUE, rules: [{ backendRefs: [*backend] }] }
  valid: [[a.org, "*.a.org"]]
  invalid: [[[], hostnames], [[192.0.2.1], cannot be an IP address], [["a.*.org"], hostnames]]

- kind: TCPRoute
  spec: { rules: VALUE }
  valid: &validRules [[{ name: one, backendRefs: [*backend] }]]
  invalid: &invalidRules
    - [[], rules]
    - [[{ backendRefs: [] }], backendRefs]
    - [[{ backendRefs: [{ name: a }] }], needs a port]
    - [[{ backendRefs: [*backend] }, { backendRefs: [*backend] }], rules]

- { kind: UDPRoute, spec: { rules: VALUE }, valid: *validRules, invalid: *invalidRules }

- kind: ReferenceGrant
  spec: { from: [VALUE], to: [{ group: "", kind: Service }] }
  valid: [{ group: gateway.networking.k8s.io, kind: UDPRoute, namespace: shop }]
  invalid: [[{ group: "", kind: UDPRoute, namespace: "*" }, ".namespace"]]

- kind: BackendTLSPolicy
  spec: { targetRefs: VALUE, validation: { hostname: a.org, wellKnownCACertificates: System } }
  valid: [[&port { group: "", kind: Service, name: a, sectionName: one }, { group: "", kind: Service, name: a, sectionName: two }]]
  invalid: [[[*port, *port], different sectionName], [[*port, { group: "", kind: Service, name: a }], different sectionName]]

- kind: BackendTLSPolicy
  spec: { targetRefs: [*port], validation: VALUE }
  valid: [{ hostname: a.org, wellKnownCACertificates: example.com/staff, subjectAltNames: [{ type: URI, uri: "spiffe://a.org/b" }] }]
  invalid:
    - [{ hostname: a.org }, must be set]
    - [{ hostname: a.org, wellKnownCACertificates: Other }, wellKnownCACertificates]
    - [{ hostname: a.org, wellKnownCACertificates: System, subjectAltNames: [{ type: URI, uri: a.org }] }, ".uri"]
    - [{ hostname: a.org, wellKnownCACertificates: System, subjectAltNames: [{ type: URI, hostname: a.org }] }, as its type says]
