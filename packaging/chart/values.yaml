# Required: the image that `make dist` makes, in a registry that your nodes reach, such as registry.example.com/naru:0.1.0.
image: ""
# The Secrets with that registry's credentials, such as [{name: registry}].
imagePullSecrets: []

# Applications get the names NAME.DOMAIN. Without a domain, they get names under .localhost, which only `kubectl port-forward` reaches.
domain: ""

# The Service for the applications' gateway. The API of Naru has none.
service:
  type: ClusterIP
  # The gateway listens on the same port, so that the URLs which `naru deploy` prints are right.
  port: 8800

# The volume with all of Naru's data. Kubernetes refuses to change these values in an upgrade.
storage:
  size: 10Gi
  # Empty for the cluster's default class.
  className: ""

# For Naru and all of its applications together.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }
