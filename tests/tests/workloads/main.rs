//! WebAssembly pods with their images, volumes, Services and gateways.

mod autoscaler;
mod connections;
mod csi;
mod evictions;
mod gateway;
mod gateway_tls;
mod guests;
mod images;
mod ingress;
mod jobs;
mod kubectl_debug;
mod kubectl_logs;
mod kubectl_resize;
mod kubectl_rollouts;
mod kubectl_top;
mod load_balancer;
mod main_job;
mod mounted_files;
mod network_policy;
mod pod_lifecycle;
mod registry;
mod scale_to_zero;
mod services;
mod sets;
mod up;
mod volumes;
