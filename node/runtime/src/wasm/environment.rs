//! The environment of WebAssembly containers, limited to what their programs can hold.

use std::collections::HashSet;

/// The maximum size of all variables, in bytes. Programs that come from WASI 0.1 have one page of 64 KiB for them and
/// other things, and trap at every start with more.
const MAX_SIZE: usize = 32 << 10;
/// The overhead per variable in bytes: two pointers and two lengths.
const OVERHEAD: usize = 16;

/// Drops Service variables if the environment is too large: first the Docker link variables (`BACK_PORT_80_TCP_ADDR`),
/// then those like `BACK_SERVICE_HOST`. Discovery by DNS has no such limit.
pub fn limited(mut env: Vec<(String, String)>) -> Vec<(String, String)> {
    for infix in ["_PORT", "_SERVICE_"] {
        if size(&env) <= MAX_SIZE {
            break;
        }
        let services: HashSet<String> = env
            .iter()
            .filter_map(|(name, _)| name.strip_suffix("_SERVICE_HOST").map(str::to_owned))
            .collect();
        let is_service_variable = |name: &str| {
            name.match_indices(infix)
                .any(|(at, _)| name[..at] != *"KUBERNETES" && services.contains(&name[..at]))
        };
        env.retain(|(name, _)| !is_service_variable(name));
    }
    env
}

fn size(env: &[(String, String)]) -> usize {
    env.iter().map(|(name, value)| name.len() + value.len() + OVERHEAD).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(services: usize) -> Vec<(String, String)> {
        let service_variables = |number: usize| {
            [("SERVICE_HOST", "127.4.0.9"), ("SERVICE_PORT", "80"), ("PORT_80_TCP", "tcp://127.4.0.9:80")]
                .map(|(name, value)| (format!("BACK_{number}_{name}"), value.to_owned()))
        };
        let own = [("KUBERNETES_SERVICE_HOST", "127.4.0.1"), ("HTTP_PORT", "8080")];
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        own.into_iter().chain((0..services).flat_map(service_variables)).collect()
    }

    #[test]
    fn only_variables_of_services_are_left_out() {
        assert_eq!(limited(environment(100)).len(), 2 + 3 * 100);
        assert_eq!(limited(environment(300)).len(), 2 + 2 * 300);
        assert_eq!(limited(environment(3000)), environment(0));
    }
}
