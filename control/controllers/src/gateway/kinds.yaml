# The kinds of the Gateway API, v1.5, standard channel: fields and limits of the API, in our own words.
# What several kinds share has an anchor and comes first.

condition: &condition
  type: object
  required: [type, status, lastTransitionTime, reason, message]
  properties:
    type: { type: string, maxLength: 316, description: "What the condition is about, such as Accepted." }
    status: { type: string, enum: ["True", "False", Unknown], description: "Whether it is so." }
    reason: { type: string, minLength: 1, maxLength: 1024, description: "One word for programs." }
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
group: &group { type: string, maxLength: 253, description: "The API group; empty for the core group." }
kind: &kind { type: string, minLength: 1, maxLength: 63, description: "The kind of the object." }
name: &name { type: string, minLength: 1, maxLength: 253, description: "The name of the object." }
namespace: &namespace { type: string, minLength: 1, maxLength: 63, description: "The namespace of the object; that of this one if it is not set." }
section: &section { type: string, minLength: 1, maxLength: 253, description: "The name of a part of the object: a listener of a Gateway, a port of a Service." }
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
  pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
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
parametersRef: &parametersRef
  type: object
  required: [group, kind, name]
  description: "Parameters for the controller. Naru has none."
  properties: { group: *group, kind: *kind, name: *name, namespace: *namespace }

parentRef: &parentRef
  type: object
  required: [name]
  properties:
    group: { type: string, maxLength: 253, default: gateway.networking.k8s.io, description: "The API group of the parent." }
    kind: { type: string, minLength: 1, maxLength: 63, default: Gateway, description: "Gateway or ListenerSet." }
    namespace: *namespace
    name: *name
    sectionName: *section
    port: *port
parentRefs: &parentRefs
  type: array
  maxItems: 32
  x-kubernetes-list-type: atomic
  description: "The Gateways and ListenerSets through which requests come."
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
          controllerName: { type: string, minLength: 1, maxLength: 253, description: "Who wrote this." }
          conditions: *conditions

routeKinds: &routeKinds
  type: array
  maxItems: 8
  x-kubernetes-list-type: atomic
  description: "The kinds of routes; all that fit the protocol if there are none."
  items:
    type: object
    required: [kind]
    properties:
      group: { type: string, maxLength: 253, default: gateway.networking.k8s.io }
      kind: *kind
listener: &listener
  type: object
  required: [name, port, protocol]
  x-kubernetes-validations:
    - { rule: "self.protocol != 'HTTP' || !has(self.tls)", message: "a listener with the protocol HTTP has no tls" }
    - { rule: "self.protocol != 'HTTPS' || !has(self.tls) || !has(self.tls.mode) || self.tls.mode == 'Terminate'", message: "tls mode must be Terminate for protocol HTTPS" }
  properties:
    name: *section
    hostname: *hostname
    port: *port
    protocol: { type: string, minLength: 1, maxLength: 255, description: "HTTP, HTTPS or TLS." }
    tls:
      type: object
      description: "The certificate, and who ends TLS."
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
              group: { type: string, maxLength: 253, default: "" }
              kind: { type: string, minLength: 1, maxLength: 63, default: Secret }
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
  items: *listener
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
  properties:
    type: { type: string, enum: [ReplaceFullPath, ReplacePrefixMatch] }
    replaceFullPath: { type: string, maxLength: 1024 }
    replacePrefixMatch: { type: string, maxLength: 1024 }
valueMatches: &valueMatches
  type: array
  maxItems: 16
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [name]
  items:
    type: object
    required: [name, value]
    properties:
      type: { type: string, enum: [Exact, RegularExpression], default: Exact }
      name: *headerName
      value: { type: string, minLength: 1, maxLength: 4096 }
backendFields: &backendFields
  group: { type: string, maxLength: 253, default: "" }
  kind: { type: string, minLength: 1, maxLength: 63, default: Service }
  namespace: *namespace
  name: *name
  port: *port
backendRef: &backendRef
  type: object
  required: [name]
  x-kubernetes-validations:
    - { rule: "(size(self.group) == 0 && self.kind == 'Service') ? has(self.port) : true", message: "Must have port for Service reference" }
  properties: *backendFields
weight: &weight { type: integer, format: int32, minimum: 0, maximum: 1000000, default: 1, description: "Its share of the requests, as part of the sum of all weights." }
filterRules: &filterRules
  - { rule: "!(self.exists(f, f.type == 'RequestRedirect') && self.exists(f, f.type == 'URLRewrite'))", message: "May specify either httpRouteFilterRequestRedirect or httpRouteFilterRequestRewrite, but not both" }
filters: &filters
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  x-kubernetes-validations: *filterRules
  description: "What happens to requests and responses on the way."
  items:
    type: object
    required: [type]
    properties:
      type: { type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, RequestRedirect, URLRewrite, CORS, ExtensionRef] }
      requestHeaderModifier: *headerModifier
      responseHeaderModifier: *headerModifier
      requestMirror:
        type: object
        required: [backendRef]
        description: "Another backend gets a copy of the requests. Its responses are dropped."
        properties:
          backendRef: *backendRef
          percent: { type: integer, format: int32, minimum: 0, maximum: 100 }
          fraction:
            type: object
            required: [numerator]
            properties:
              numerator: { type: integer, format: int32, minimum: 0 }
              denominator: { type: integer, format: int32, minimum: 1, default: 100 }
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
          allowOrigins: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: { type: string, minLength: 1, maxLength: 253 } }
          allowCredentials: { type: boolean }
          allowMethods: { type: array, maxItems: 9, x-kubernetes-list-type: set, items: { type: string } }
          allowHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: { type: string } }
          exposeHeaders: { type: array, maxItems: 64, x-kubernetes-list-type: set, items: { type: string } }
          maxAge: { type: integer, format: int32, minimum: 1, default: 5, description: "In seconds." }
      extensionRef:
        type: object
        required: [group, kind, name]
        description: "A filter of another API. Naru knows none."
        properties: { group: *group, kind: *kind, name: *name }
backendRefs: &backendRefs
  type: array
  maxItems: 16
  x-kubernetes-list-type: atomic
  description: "The Services that share the requests."
  items:
    type: object
    required: [name]
    x-kubernetes-validations:
      - { rule: "(size(self.group) == 0 && self.kind == 'Service') ? has(self.port) : true", message: "Must have port for Service reference" }
    properties:
      group: { type: string, maxLength: 253, default: "" }
      kind: { type: string, minLength: 1, maxLength: 63, default: Service }
      namespace: *namespace
      name: *name
      port: *port
      weight: *weight
      filters: *filters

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
          description: "The controller that serves Gateways of this class, such as naru.dev/gateway."
          x-kubernetes-validations: [{ rule: "self == oldSelf", message: "Value is immutable" }]
        description: { type: string, maxLength: 64 }
        parametersRef: *parametersRef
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
          items: { type: object, properties: { type: { type: string, minLength: 1, maxLength: 253, default: IPAddress }, value: { type: string, maxLength: 253 } } }
        infrastructure:
          type: object
          description: "Labels and annotations of the Service that leads to the Gateway."
          properties:
            labels: { type: object, maxProperties: 8, additionalProperties: { type: string, maxLength: 63 } }
            annotations: { type: object, maxProperties: 8, additionalProperties: { type: string, maxLength: 4096 } }
            parametersRef: *parametersRef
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
                    group: { type: string, maxLength: 253, default: "" }
                    kind: { type: string, minLength: 1, maxLength: 63, default: Secret }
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
          items: { type: object, required: [value], properties: { type: { type: string, default: IPAddress }, value: { type: string, minLength: 1, maxLength: 253 } } }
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
            group: { type: string, maxLength: 253, default: gateway.networking.k8s.io }
            kind: { type: string, minLength: 1, maxLength: 63, default: Gateway }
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
          items:
            type: object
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
                        - { rule: "self.type == 'RegularExpression' || self.value.startsWith('/')", message: "value must be an absolute path and start with '/' when type one of ['Exact', 'PathPrefix']" }
                      properties:
                        type: { type: string, enum: [Exact, PathPrefix, RegularExpression], default: PathPrefix }
                        value: { type: string, maxLength: 1024, default: / }
                    headers: *valueMatches
                    queryParams: *valueMatches
                    method: { type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH] }
              filters: *filters
              backendRefs: *backendRefs
              timeouts:
                type: object
                description: "The time for a whole request, and for each attempt at a backend."
                properties: { request: *duration, backendRequest: *duration }
              retry:
                type: object
                description: "Which responses of backends lead to another attempt."
                properties:
                  codes: { type: array, x-kubernetes-list-type: atomic, items: { type: integer, minimum: 400, maximum: 599 } }
                  attempts: { type: integer, minimum: 0 }
                  backoff: *duration
    status: *routeStatus

  - names: { kind: GRPCRoute, plural: grpcroutes, shortNames: [] }
    versions: [v1]
    columns: [{ name: Hostnames, type: string, jsonPath: .spec.hostnames }]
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
                      properties:
                        type: { type: string, enum: [Exact, RegularExpression], default: Exact }
                        service: { type: string, maxLength: 1024 }
                        method: { type: string, maxLength: 1024 }
                    headers: *valueMatches
              filters: *filters
              backendRefs: *backendRefs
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
        hostnames: *hostnames
        rules:
          type: array
          minItems: 1
          maxItems: 1
          x-kubernetes-list-type: atomic
          description: "Where connections go."
          items: { type: object, required: [backendRefs], properties: { name: *section, backendRefs: *backendRefs } }
    status: *routeStatus

  - names: { kind: ReferenceGrant, plural: referencegrants, shortNames: [refgrant] }
    versions: [v1, v1beta1]
    columns: []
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
            wellKnownCACertificates: { type: string, enum: [System], description: "The authorities that the node trusts." }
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
                properties: { type: { type: string, enum: [Hostname, URI] }, hostname: *hostname, uri: { type: string, minLength: 1, maxLength: 253 } }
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
              controllerName: { type: string, minLength: 1, maxLength: 253 }
              conditions: *conditions
