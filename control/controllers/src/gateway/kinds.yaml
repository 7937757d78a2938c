# The kinds of the Gateway API, v1.6, standard channel: fields, limits and validation rules, in our own words.
# What several kinds share has an anchor and comes first. After a change, raise `REVISION` in kinds.rs.

patterns:
  - &dnsName '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
  - &groupPattern '^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$'
  - &kindPattern '^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$'
condition: &condition
  type: object
  required: [type, status, lastTransitionTime, reason, message]
  properties:
    type:
      type: string
      maxLength: 316
      pattern: '^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]$'
      description: "What the condition is about, such as Accepted."
    status: { type: string, enum: ["True", "False", Unknown], description: "Whether it is so." }
    reason: { type: string, minLength: 1, maxLength: 1024, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$', description: "One word for programs." }
    message: { type: string, maxLength: 32768, description: "An explanation for people." }
    observedGeneration: { type: integer, format: int64, minimum: 0, description: "The generation of the spec that it is about." }
    lastTransitionTime: { type: string, format: date-time, description: "When the status changed last." }
conditions: &conditions
  type: array
  maxItems: 8
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [type]
  description: "What the controller found out about the object."
  items: *condition
parentConditions: &parentConditions
  type: array
  minItems: 1
  maxItems: 8
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [type]
  items: *condition
controllerName: &controllerName
  type: string
  minLength: 1
  maxLength: 253
  pattern: &controllerPattern '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/[-A-Za-z0-9/._~%!$&''()*+,;=:]+$'
  description: "The controller that wrote this entry."
group: &group { type: string, maxLength: 253, pattern: *groupPattern, description: "The API group; empty for the core group." }
kind: &kind { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, description: "The kind of the object." }
name: &name { type: string, minLength: 1, maxLength: 253, description: "The name of the object." }
namespace: &namespace { type: string, minLength: 1, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$', description: "The namespace of the object; that of this one if it is not set." }
section: &section { type: string, minLength: 1, maxLength: 253, pattern: *dnsName, description: "The name of a part of the object: a listener of a Gateway, a port of a Service." }
port: &port { type: integer, format: int32, minimum: 1, maximum: 65535, description: "A port." }
duration: &duration { type: string, pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$', description: "Such as 10s or 1m30s; 0s for no limit." }
hostname: &hostname
  type: string
  minLength: 1
  maxLength: 253
  pattern: '^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
  description: "A name such as shop.example.com, or *.example.com for all names below example.com."
preciseHostname: &preciseHostname
  type: string
  minLength: 1
  maxLength: 253
  pattern: *dnsName
  description: "A name such as shop.example.com."
hostnames: &hostnames { type: array, maxItems: 16, description: "The names for which the route counts; those of its listeners if there are none.", items: *hostname }
selector: &selector
  type: object
  x-kubernetes-map-type: atomic
  description: "Labels of the namespaces that are meant."
  properties:
    matchLabels: { type: object, additionalProperties: { type: string } }
    matchExpressions:
      type: array
      x-kubernetes-list-type: atomic
      items:
        type: object
        required: [key, operator]
        properties:
          key: { type: string }
          operator: { type: string }
          values: { type: array, x-kubernetes-list-type: atomic, items: { type: string } }

parentRef: &parentRef
  type: object
  required: [name]
  properties:
    group: { type: string, maxLength: 253, pattern: *groupPattern, default: gateway.networking.k8s.io, description: "The API group of the parent." }
    kind: { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, default: Gateway, description: "Gateway or ListenerSet." }
    namespace: *namespace
    name: *name
    sectionName: *section
    port: *port
parentRefs: &parentRefs
  type: array
  maxItems: 32
  x-kubernetes-list-type: atomic
  description: "The Gateways and ListenerSets through which requests come."
  x-kubernetes-validations:
    - message: "references to the same parent must each have a different sectionName"
      rule: >-
        self.all(a, self.exists_one(b, a.name == b.name && a.kind == b.kind && a.group == b.group
        && (has(a.__namespace__) ? has(b.__namespace__) && a.__namespace__ == b.__namespace__ : !has(b.__namespace__))
        && (!has(a.sectionName) || !has(b.sectionName) || a.sectionName == b.sectionName)))
  items: *parentRef
routeStatus: &routeStatus
  type: object
  required: [parents]
  description: "What the controllers of the parents say about the route."
  properties:
    parents:
      type: array
      maxItems: 32
      x-kubernetes-list-type: atomic
      items:
        type: object
        required: [parentRef, controllerName, conditions]
        properties:
          parentRef: *parentRef
          controllerName: *controllerName
          conditions: *parentConditions

routeKinds: &routeKinds
  type: array
  maxItems: 8
  x-kubernetes-list-type: atomic
  description: "The kinds of routes; all that fit the protocol if there are none."
  items:
    type: object
    required: [kind]
    properties:
      group: { type: string, maxLength: 253, pattern: *groupPattern, default: gateway.networking.k8s.io }
      kind: *kind
listener: &listener
  type: object
  required: [name, port, protocol]
  x-kubernetes-validations:
    - { rule: "!has(self.tls) || !(self.protocol in ['HTTP', 'TCP', 'UDP'])", message: "an HTTP, TCP or UDP listener cannot have tls" }
    - { rule: "self.protocol != 'HTTPS' || !has(self.tls) || self.tls.mode == 'Terminate'", message: "an HTTPS listener terminates TLS; for Passthrough, use the protocol TLS" }
    - { rule: "self.protocol != 'TLS' || has(self.tls)", message: "a TLS listener needs tls, with the mode Terminate or Passthrough" }
    - { rule: "!has(self.hostname) || !(self.protocol in ['TCP', 'UDP'])", message: "a TCP or UDP listener cannot have a hostname" }
  properties:
    name: *section
    hostname: *hostname
    port: *port
    protocol:
      type: string
      minLength: 1
      maxLength: 255
      pattern: '^([a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/[A-Za-z0-9]+)$'
      description: "HTTP, HTTPS, TLS, TCP or UDP."
    tls:
      type: object
      description: "The certificate, and who ends TLS."
      x-kubernetes-validations:
        - message: "a listener that terminates TLS needs certificateRefs or options"
          rule: "self.mode != 'Terminate' || has(self.certificateRefs) && size(self.certificateRefs) > 0 || has(self.options) && size(self.options) > 0"
      properties:
        mode: { type: string, enum: [Terminate, Passthrough], default: Terminate, description: "Passthrough leaves TLS to the backend." }
        certificateRefs:
          type: array
          maxItems: 64
          x-kubernetes-list-type: atomic
          description: "Secrets with tls.crt and tls.key."
          items:
            type: object
            required: [name]
            properties:
              group: { type: string, maxLength: 253, pattern: *groupPattern, default: "" }
              kind: { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, default: Secret }
              namespace: *namespace
              name: *name
        options: { type: object, maxProperties: 16, additionalProperties: { type: string, maxLength: 4096 } }
    allowedRoutes:
      type: object
      default: { namespaces: { from: Same } }
      description: "The routes that may use the listener."
      properties:
        kinds: *routeKinds
        namespaces:
          type: object
          default: { from: Same }
          properties:
            from: { type: string, enum: [All, Selector, Same], default: Same }
            selector: *selector
listeners: &listeners
  type: array
  minItems: 1
  maxItems: 64
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [name]
  description: "The ports, and what is expected there."
  x-kubernetes-validations:
    - message: "two listeners have the same port, protocol and hostname"
      rule: >-
        self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol
        && (has(a.hostname) ? has(b.hostname) && a.hostname == b.hostname : !has(b.hostname))))
  items: *listener
addressType: &addressType
  type: string
  minLength: 1
  maxLength: 253
  pattern: '^(IPAddress|Hostname|NamedAddress|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/[-A-Za-z0-9/._~%!$&''()*+,;=:]+)$'
  default: IPAddress
addressRules: &addressRules
  - { rule: "self.type != 'IPAddress' || !has(self.value) || isIP(self.value)", message: "the value is not an IP address" }
  - message: "the value is not a hostname"
    rule: "self.type != 'Hostname' || !has(self.value) || self.value.matches('^([*][.])?[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$')"
keyRules: &keyRules
  - message: "a key is a name of at most 63 characters, with an optional DNS prefix, such as example.com/team"
    rule: "self.all(key, key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9]$'))"
  - { rule: "self.all(key, size(key.split('/')[0]) < 253)", message: "the prefix of a key must be shorter than 253 characters" }
frontendSettings: &frontendSettings
  type: object
  description: "Settings for TLS with the clients of HTTPS listeners."
  properties:
    validation:
      type: object
      required: [caCertificateRefs]
      description: "If it is set, clients are asked for a certificate."
      properties:
        caCertificateRefs:
          type: array
          minItems: 1
          maxItems: 16
          x-kubernetes-list-type: atomic
          description: "ConfigMaps with the authorities that sign clients' certificates, in ca.crt."
          items: { type: object, required: [group, kind, name], properties: { group: *group, kind: *kind, name: *name, namespace: *namespace } }
        mode:
          type: string
          enum: [AllowValidOnly, AllowInsecureFallback]
          default: AllowValidOnly
          description: "With AllowInsecureFallback, clients without a valid certificate are served too."
listenerStatuses: &listenerStatuses
  type: array
  maxItems: 64
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [name]
  items:
    type: object
    required: [name, attachedRoutes, conditions]
    properties:
      name: *section
      supportedKinds: *routeKinds
      attachedRoutes: { type: integer, format: int32, description: "The number of routes that use the listener." }
      conditions: *conditions

headerName: &headerName { type: string, minLength: 1, maxLength: 256, pattern: "^[A-Za-z0-9!#$%&'*+\\-.^_\\x60|~]+$", description: "The name of a header." }
headerList: &headerList
  type: array
  maxItems: 16
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [name]
  items:
    type: object
    required: [name, value]
    properties: { name: *headerName, value: { type: string, minLength: 1, maxLength: 4096 } }
headerModifier: &headerModifier
  type: object
  description: "Headers to set, add and remove."
  properties:
    set: *headerList
    add: *headerList
    remove: { type: array, maxItems: 16, x-kubernetes-list-type: set, items: { type: string } }
pathModifier: &pathModifier
  type: object
  required: [type]
  description: "Another path, or another beginning of the path."
  x-kubernetes-validations:
    - message: "the type ReplaceFullPath needs replaceFullPath, and ReplacePrefixMatch needs replacePrefixMatch; the other field must be unset"
      rule: "has(self.replaceFullPath) == (self.type == 'ReplaceFullPath') && has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')"
  properties:
    type: { type: string, enum: [ReplaceFullPath, ReplacePrefixMatch] }
    replaceFullPath: { type: string, maxLength: 1024 }
    replacePrefixMatch: { type: string, maxLength: 1024 }
headerMatches: &headerMatches
  type: array
  maxItems: 16
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [name]
  items:
    type: object
    required: [name, value]
    properties:
      type: &matchType { type: string, enum: [Exact, RegularExpression], default: Exact }
      name: *headerName
      value: { type: string, minLength: 1, maxLength: 4096 }
backendGroup: &backendGroup { type: string, maxLength: 253, pattern: *groupPattern, default: "" }
backendKind: &backendKind { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, default: Service }
backendRules: &backendRules
  - { rule: "has(self.port) || self.group != '' || self.kind != 'Service'", message: "a reference to a Service needs a port" }
weight: &weight { type: integer, format: int32, minimum: 0, maximum: 1000000, default: 1, description: "Its share of the requests, as part of the sum of all weights." }
requestMirror: &requestMirror
  type: object
  required: [backendRef]
  description: "Another backend gets a copy of the requests. Its responses are dropped."
  x-kubernetes-validations:
    - { rule: "!has(self.percent) || !has(self.fraction)", message: "set percent or fraction, not both" }
    - { rule: "!has(self.fraction) || self.fraction.numerator <= self.fraction.denominator", message: "the fraction is greater than 1" }
  properties:
    backendRef:
      type: object
      required: [name]
      x-kubernetes-validations: *backendRules
      properties: { group: *backendGroup, kind: *backendKind, namespace: *namespace, name: *name, port: *port }
    percent: { type: integer, format: int32, minimum: 0, maximum: 100 }
    fraction:
      type: object
      required: [numerator]
      properties:
        numerator: { type: integer, format: int32, minimum: 0 }
        denominator: { type: integer, format: int32, minimum: 1, default: 100 }
extensionRef: &extensionRef
  type: object
  required: [group, kind, name]
  description: "A Secret whose key auth has the users of a login, as htpasswd writes them."
  properties: { group: *group, kind: *kind, name: *name }
repeatedFilters: &repeatedFilters
  message: "only RequestMirror and ExtensionRef filters can be repeated"
  rule: "self.all(a, a.type == 'RequestMirror' || a.type == 'ExtensionRef' || self.exists_one(b, b.type == a.type))"
wildcardRules: &wildcardRules
  - { rule: "size(self) == 1 || !('*' in self)", message: "* must be the only entry" }
httpFilters: &httpFilters
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  x-kubernetes-validations:
    - *repeatedFilters
    - { rule: "self.all(f, f.type != 'RequestRedirect') || self.all(f, f.type != 'URLRewrite')", message: "RequestRedirect and URLRewrite cannot be combined" }
  description: "What happens to requests and responses on the way."
  items:
    type: object
    required: [type]
    x-kubernetes-validations:
      - message: &filterField "a filter needs the field that its type names, and no other, such as requestMirror for RequestMirror"
        rule: >-
          has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier')
          && has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier')
          && has(self.requestMirror) == (self.type == 'RequestMirror')
          && has(self.extensionRef) == (self.type == 'ExtensionRef')
          && has(self.requestRedirect) == (self.type == 'RequestRedirect')
          && has(self.urlRewrite) == (self.type == 'URLRewrite')
          && has(self.cors) == (self.type == 'CORS')
          && has(self.externalAuth) == (self.type == 'ExternalAuth')
    properties:
      type: { type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, RequestRedirect, URLRewrite, CORS, ExternalAuth, ExtensionRef] }
      requestHeaderModifier: *headerModifier
      responseHeaderModifier: *headerModifier
      requestMirror: *requestMirror
      extensionRef: *extensionRef
      externalAuth:
        type: object
        required: [protocol, backendRef]
        description: "Another service says whether a request may pass. This is from the experimental channel."
        properties:
          protocol: { type: string, enum: [HTTP] }
          backendRef:
            type: object
            required: [name]
            x-kubernetes-validations: *backendRules
            properties: { group: *backendGroup, kind: *backendKind, namespace: *namespace, name: *name, port: *port }
          http:
            type: object
            properties:
              path: { type: string, maxLength: 1024, pattern: '^([-A-Za-z0-9/._~!$&''()*+,;=:@]|%[0-9a-fA-F]{2})+$', description: "It is put before the request's path." }
              allowedHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: *headerName, description: "The request's headers that the service gets, beside Host and Authorization." }
              allowedResponseHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: *headerName, description: "The headers of its response that the backend gets." }
          forwardBody:
            type: object
            properties: { maxSize: { type: integer, format: int32, minimum: 0, maximum: 0, description: "Naru forwards no bodies." } }
      requestRedirect:
        type: object
        description: "Clients are sent elsewhere."
        properties:
          scheme: { type: string, enum: [http, https] }
          hostname: *preciseHostname
          path: *pathModifier
          port: *port
          statusCode: { type: integer, enum: [301, 302, 303, 307, 308], default: 302 }
      urlRewrite:
        type: object
        description: "The backend sees another host or path."
        properties: { hostname: *preciseHostname, path: *pathModifier }
      cors:
        type: object
        description: "Which other sites' scripts may read the responses."
        properties:
          allowOrigins:
            type: array
            maxItems: 64
            x-kubernetes-list-type: set
            x-kubernetes-validations: *wildcardRules
            description: "Such as https://example.com, https://*.example.com:8443, or * for all."
            items: { type: string, minLength: 1, maxLength: 253, pattern: '^(\*|https?://(\*|(\*\.)?[-a-zA-Z0-9]+(\.[-a-zA-Z0-9]+)*)(:[0-9]{1,5})?)$' }
          allowCredentials: { type: boolean }
          allowMethods:
            type: array
            maxItems: 9
            x-kubernetes-list-type: set
            x-kubernetes-validations: *wildcardRules
            items: { type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH, "*"] }
          allowHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, x-kubernetes-validations: *wildcardRules, items: *headerName }
          exposeHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: *headerName }
          maxAge: { type: integer, format: int32, minimum: 1, default: 5, description: "In seconds." }
grpcFilters: &grpcFilters
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  x-kubernetes-validations: [*repeatedFilters]
  description: "What happens to calls and their responses on the way."
  items:
    type: object
    required: [type]
    x-kubernetes-validations:
      - message: *filterField
        rule: >-
          has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier')
          && has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier')
          && has(self.requestMirror) == (self.type == 'RequestMirror')
          && has(self.extensionRef) == (self.type == 'ExtensionRef')
    properties:
      type: { type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef] }
      requestHeaderModifier: *headerModifier
      responseHeaderModifier: *headerModifier
      requestMirror: *requestMirror
      extensionRef: *extensionRef
httpBackendRefs: &httpBackendRefs
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  description: "The Services that share the requests."
  items:
    type: object
    required: [name]
    x-kubernetes-validations: *backendRules
    properties: { group: *backendGroup, kind: *backendKind, namespace: *namespace, name: *name, port: *port, weight: *weight, filters: *httpFilters }
grpcBackendRefs: &grpcBackendRefs
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  description: "The Services that share the calls."
  items:
    type: object
    required: [name]
    x-kubernetes-validations: *backendRules
    properties: { group: *backendGroup, kind: *backendKind, namespace: *namespace, name: *name, port: *port, weight: *weight, filters: *grpcFilters }
streamBackendRefs: &streamBackendRefs
  type: array
  minItems: 1
  maxItems: 16
  x-kubernetes-list-type: atomic
  description: "The Services that share the connections or flows."
  items:
    type: object
    required: [name]
    x-kubernetes-validations: *backendRules
    properties: { group: *backendGroup, kind: *backendKind, namespace: *namespace, name: *name, port: *port, weight: *weight }
streamRules: &streamRules
  type: array
  minItems: 1
  maxItems: 1
  x-kubernetes-list-type: atomic
  description: "Where the traffic goes."
  items: { type: object, required: [backendRefs], properties: { name: *section, backendRefs: *streamBackendRefs } }
matchCountRules: &matchCountRules
  - { rule: "self.map(r, has(r.matches) ? size(r.matches) : 0).sum() <= 128", message: "all rules together can have at most 128 matches; split the route" }

kinds:
  - names: { kind: GatewayClass, plural: gatewayclasses, shortNames: [gc] }
    scope: Cluster
    versions: [v1, v1beta1]
    columns:
      - { name: Controller, type: string, jsonPath: .spec.controllerName }
      - { name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status' }
      - { name: Description, type: string, jsonPath: .spec.description, priority: 1 }
    required: [spec]
    spec:
      type: object
      required: [controllerName]
      properties:
        controllerName:
          type: string
          minLength: 1
          maxLength: 253
          pattern: *controllerPattern
          description: "The controller that serves Gateways of this class, such as naru.dev/gateway."
          x-kubernetes-validations: [{ rule: "self == oldSelf", message: "the field is immutable; create another GatewayClass" }]
        description: { type: string, maxLength: 64 }
        parametersRef:
          type: object
          required: [group, kind, name]
          description: &parameters "Parameters for the controller. Naru has none."
          properties: { group: *group, kind: *kind, name: *name, namespace: *namespace }
    status: { type: object, properties: { conditions: *conditions, supportedFeatures: { type: array, maxItems: 64, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [name], items: { type: object, required: [name], properties: { name: { type: string } } } } } }

  - names: { kind: Gateway, plural: gateways, shortNames: [gtw] }
    versions: [v1, v1beta1]
    columns:
      - { name: Class, type: string, jsonPath: .spec.gatewayClassName }
      - { name: Address, type: string, jsonPath: ".status.addresses[*].value" }
      - { name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status' }
    required: [spec]
    spec:
      type: object
      required: [gatewayClassName, listeners]
      properties:
        gatewayClassName: { type: string, minLength: 1, maxLength: 253, description: "The GatewayClass; naru for those of this cluster." }
        listeners: *listeners
        addresses:
          type: array
          maxItems: 16
          x-kubernetes-list-type: atomic
          description: "The addresses to request. One is chosen if there are none."
          x-kubernetes-validations:
            - message: "an address is listed twice"
              rule: >-
                self.all(a, !has(a.value) || !(a.type in ['IPAddress', 'Hostname'])
                || self.exists_one(b, has(b.value) && b.value == a.value && b.type == a.type))
          items: { type: object, x-kubernetes-validations: *addressRules, properties: { type: *addressType, value: { type: string, maxLength: 253 } } }
        infrastructure:
          type: object
          description: "Labels and annotations of the Service that leads to the Gateway."
          properties:
            labels:
              type: object
              maxProperties: 8
              x-kubernetes-validations: *keyRules
              additionalProperties: { type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$' }
            annotations: { type: object, maxProperties: 16, x-kubernetes-validations: *keyRules, additionalProperties: { type: string, maxLength: 4096 } }
            parametersRef: { type: object, required: [group, kind, name], description: *parameters, properties: { group: *group, kind: *kind, name: *name } }
        tls:
          type: object
          description: "Certificates with which clients, and the Gateway as a client, prove who they are."
          properties:
            frontend:
              type: object
              required: [default]
              description: "Between clients and the Gateway."
              properties:
                default: *frontendSettings
                perPort:
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [port]
                  description: "Ports whose settings replace the default."
                  items: { type: object, required: [port, tls], properties: { port: *port, tls: *frontendSettings } }
            backend:
              type: object
              description: "Between the Gateway and Services that have a BackendTLSPolicy."
              properties:
                clientCertificateRef:
                  type: object
                  required: [name]
                  description: "A Secret with tls.crt and tls.key, for backends that request a certificate."
                  properties:
                    group: { type: string, maxLength: 253, pattern: *groupPattern, default: "" }
                    kind: { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, default: Secret }
                    namespace: *namespace
                    name: *name
        allowedListeners:
          type: object
          description: "The namespaces whose ListenerSets may add listeners."
          properties:
            namespaces:
              type: object
              default: { from: None }
              properties: { from: { type: string, enum: [All, Selector, Same, None], default: None }, selector: *selector }
    status:
      type: object
      properties:
        addresses:
          type: array
          maxItems: 16
          x-kubernetes-list-type: atomic
          items: { type: object, required: [value], x-kubernetes-validations: *addressRules, properties: { type: *addressType, value: { type: string, minLength: 1, maxLength: 253 } } }
        attachedListenerSets: { type: integer, format: int32 }
        conditions: *conditions
        listeners: *listenerStatuses

  - names: { kind: ListenerSet, plural: listenersets, shortNames: [lset] }
    versions: [v1]
    columns:
      - { name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status' }
      - { name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status' }
    required: [spec]
    spec:
      type: object
      required: [parentRef, listeners]
      properties:
        parentRef:
          type: object
          required: [name]
          description: "The Gateway that gets the listeners."
          properties:
            group: { type: string, maxLength: 253, pattern: *groupPattern, default: gateway.networking.k8s.io }
            kind: { type: string, minLength: 1, maxLength: 63, pattern: *kindPattern, default: Gateway }
            namespace: *namespace
            name: *name
        listeners: *listeners
    status: { type: object, properties: { conditions: *conditions, listeners: *listenerStatuses } }

  - names: { kind: HTTPRoute, plural: httproutes, shortNames: [] }
    versions: [v1, v1beta1]
    columns: [{ name: Hostnames, type: string, jsonPath: .spec.hostnames }]
    required: [spec]
    spec:
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          type: array
          minItems: 1
          maxItems: 16
          x-kubernetes-list-type: atomic
          default: [{ matches: [{ path: { type: PathPrefix, value: / } }] }]
          description: "Which requests go where. The most specific match counts."
          x-kubernetes-validations: *matchCountRules
          items:
            type: object
            x-kubernetes-validations:
              - message: "a rule with a RequestRedirect filter cannot have backendRefs"
                rule: "!has(self.backendRefs) || size(self.backendRefs) == 0 || !has(self.filters) || !self.filters.exists(f, has(f.requestRedirect))"
              - message: "a rule with replacePrefixMatch needs exactly one match, of the type PathPrefix"
                rule: >-
                  size(self.matches) == 1 && self.matches[0].path.type == 'PathPrefix'
                  || !(has(self.filters) && self.filters.exists(f, has(f.urlRewrite) && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch)
                  || has(f.requestRedirect) && has(f.requestRedirect.path) && has(f.requestRedirect.path.replacePrefixMatch))
                  || has(self.backendRefs) && self.backendRefs.exists(b, has(b.filters)
                  && b.filters.exists(f, has(f.urlRewrite) && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch)
                  || has(f.requestRedirect) && has(f.requestRedirect.path) && has(f.requestRedirect.path.replacePrefixMatch))))
            properties:
              name: *section
              matches:
                type: array
                maxItems: 64
                x-kubernetes-list-type: atomic
                default: [{ path: { type: PathPrefix, value: / } }]
                description: "One of them has to match, with all of its conditions."
                items:
                  type: object
                  properties:
                    path:
                      type: object
                      default: { type: PathPrefix, value: / }
                      x-kubernetes-validations:
                        - { rule: "self.type == 'RegularExpression' || self.value.startsWith('/')", message: "the path must start with /" }
                        - message: "the path cannot contain //, %2F, or a segment that is . or .."
                          rule: "self.type == 'RegularExpression' || !self.value.matches('//|/[.][.]?(/|$)|%2[fF]')"
                        - message: "the path has characters that must be percent-encoded, or a % without two hexadecimal digits"
                          rule: "self.type == 'RegularExpression' || self.value.matches(\"^([-\\\\w/.~!$&'()*+,;=:@]|%[0-9a-fA-F]{2})*$\")"
                      properties:
                        type: { type: string, enum: [Exact, PathPrefix, RegularExpression], default: PathPrefix }
                        value: { type: string, maxLength: 1024, default: / }
                    headers: *headerMatches
                    queryParams:
                      type: array
                      maxItems: 16
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name, value]
                        properties: { type: *matchType, name: *headerName, value: { type: string, minLength: 1, maxLength: 1024 } }
                    method: { type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH] }
              filters: *httpFilters
              backendRefs: *httpBackendRefs
              timeouts:
                type: object
                description: "The time for a whole request, and for each attempt at a backend."
                x-kubernetes-validations:
                  - message: "backendRequest cannot be longer than request"
                    rule: >-
                      !has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s')
                      || duration(self.backendRequest) <= duration(self.request)
                properties: { request: *duration, backendRequest: *duration }
              retry:
                type: object
                description: "Which responses of backends lead to another attempt."
                properties:
                  codes: { type: array, x-kubernetes-list-type: set, items: { type: integer, minimum: 400, maximum: 599 } }
                  attempts: { type: integer, minimum: 1 }
                  backoff: *duration
    status: *routeStatus

  - names: { kind: GRPCRoute, plural: grpcroutes, shortNames: [] }
    versions: [v1]
    columns: [{ name: Hostnames, type: string, jsonPath: .spec.hostnames }]
    required: [spec]
    spec:
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          type: array
          maxItems: 16
          x-kubernetes-list-type: atomic
          description: "Which calls go where."
          x-kubernetes-validations: *matchCountRules
          items:
            type: object
            properties:
              name: *section
              matches:
                type: array
                maxItems: 64
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  properties:
                    method:
                      type: object
                      description: "The service and the method that are called."
                      x-kubernetes-validations:
                        - { rule: "has(self.service) || has(self.method)", message: "set service, method or both" }
                        - message: "the service is not a gRPC name such as shop.v1.Carts"
                          rule: "self.type != 'Exact' || !has(self.service) || self.service.matches(r'^[.]?[A-Za-z_]\\w*([.][A-Za-z_]\\w*)*$')"
                        - message: "the method is not a gRPC name such as AddItem"
                          rule: "self.type != 'Exact' || !has(self.method) || self.method.matches(r'^[A-Za-z_]\\w*$')"
                      properties:
                        type: *matchType
                        service: { type: string, maxLength: 1024 }
                        method: { type: string, maxLength: 1024 }
                    headers: *headerMatches
              filters: *grpcFilters
              backendRefs: *grpcBackendRefs
    status: *routeStatus

  - names: { kind: TLSRoute, plural: tlsroutes, shortNames: [] }
    versions: [v1]
    columns: [{ name: Hostnames, type: string, jsonPath: .spec.hostnames }]
    required: [spec]
    spec:
      type: object
      required: [rules, hostnames]
      properties:
        parentRefs: *parentRefs
        hostnames:
          type: array
          minItems: 1
          maxItems: 1024
          x-kubernetes-list-type: atomic
          x-kubernetes-validations: [{ rule: "!self.exists(name, isIP(name))", message: "a TLS server name cannot be an IP address" }]
          description: "The server names (SNI) that clients request."
          items: *hostname
        rules: *streamRules
    status: *routeStatus

  - names: { kind: TCPRoute, plural: tcproutes, shortNames: [] }
    versions: [v1]
    columns: []
    required: [spec]
    spec: &portRouteSpec { type: object, required: [rules], properties: { parentRefs: *parentRefs, rules: *streamRules } }
    status: *routeStatus

  - names: { kind: UDPRoute, plural: udproutes, shortNames: [] }
    versions: [v1]
    columns: []
    required: [spec]
    spec: *portRouteSpec
    status: *routeStatus

  - names: { kind: ReferenceGrant, plural: referencegrants, shortNames: [refgrant] }
    versions: [v1, v1beta1]
    columns: []
    required: [spec]
    spec:
      type: object
      required: [from, to]
      description: "Lets objects of other namespaces refer to some of this one."
      properties:
        from:
          type: array
          minItems: 1
          maxItems: 16
          x-kubernetes-list-type: atomic
          items: { type: object, required: [group, kind, namespace], properties: { group: *group, kind: *kind, namespace: *namespace } }
        to:
          type: array
          minItems: 1
          maxItems: 16
          x-kubernetes-list-type: atomic
          items: { type: object, required: [group, kind], properties: { group: *group, kind: *kind, name: *name } }

  - names: { kind: BackendTLSPolicy, plural: backendtlspolicies, shortNames: [btlspolicy] }
    versions: [v1]
    columns: []
    labels: { gateway.networking.k8s.io/policy: Direct }
    required: [spec]
    spec:
      type: object
      required: [targetRefs, validation]
      properties:
        targetRefs:
          type: array
          minItems: 1
          maxItems: 16
          x-kubernetes-list-type: atomic
          description: "The Services that speak TLS."
          x-kubernetes-validations:
            - message: "references to the same target must each have a different sectionName"
              rule: >-
                self.all(a, self.exists_one(b, a.name == b.name && a.kind == b.kind && a.group == b.group
                && (!has(a.sectionName) || !has(b.sectionName) || a.sectionName == b.sectionName)))
          items: { type: object, required: [group, kind, name], properties: { group: *group, kind: *kind, name: *name, sectionName: *section } }
        validation:
          type: object
          required: [hostname]
          description: "How their certificates are checked."
          x-kubernetes-validations:
            - { rule: "(has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0) != (has(self.wellKnownCACertificates) && self.wellKnownCACertificates != '')", message: "either caCertificateRefs or wellKnownCACertificates must be set, and not both" }
          properties:
            caCertificateRefs:
              type: array
              maxItems: 8
              x-kubernetes-list-type: atomic
              description: "ConfigMaps with certificate authorities in ca.crt."
              items: { type: object, required: [group, kind, name], properties: { group: *group, kind: *kind, name: *name } }
            wellKnownCACertificates:
              type: string
              minLength: 1
              maxLength: 253
              pattern: '^(System|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9])$'
              description: "System, for the CAs that the node trusts. Naru knows no other set."
            hostname: *preciseHostname
            subjectAltNames:
              type: array
              maxItems: 5
              x-kubernetes-list-type: atomic
              description: "The names of which the certificate must have one, instead of the hostname."
              items:
                type: object
                required: [type]
                x-kubernetes-validations:
                  - { rule: "has(self.hostname) == (self.type == 'Hostname') && has(self.uri) == (self.type == 'URI')", message: "a name has either a hostname or a uri, as its type says" }
                properties: { type: { type: string, enum: [Hostname, URI] }, hostname: *hostname, uri: { type: string, minLength: 1, maxLength: 253, pattern: '^[^:/?#]+://' } }
        options: { type: object, maxProperties: 16, additionalProperties: { type: string, maxLength: 4096 } }
    status:
      type: object
      required: [ancestors]
      properties:
        ancestors:
          type: array
          maxItems: 16
          x-kubernetes-list-type: atomic
          items:
            type: object
            required: [ancestorRef, controllerName, conditions]
            properties:
              ancestorRef: *parentRef
              controllerName: *controllerName
              conditions: *parentConditions
