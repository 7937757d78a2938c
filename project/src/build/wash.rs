//! Runs the command of a wasmCloud project.

use std::path::PathBuf;

use anyhow::ensure;

use super::{built::Built, command::BuildCommand, output, packages, process};
use crate::{
    detect::wash::Wash,
    program::{exports_message_handler, read_file},
};

impl Wash {
    pub(super) fn commands(&self) -> anyhow::Result<Vec<BuildCommand>> {
        Ok(vec![BuildCommand {
            line: self.command.clone(),
            dir: self.dir.clone(),
            output: Some(self.output.clone()),
            output_key: "build.component_path",
        }])
    }

    pub(super) async fn build(&self) -> anyhow::Result<Built> {
        ensure!(
            !self.command.is_empty(),
            "{} has no build.command: add it, or give --no-build",
            self.manifest_name
        );
        let mut shell = packages::shell(&self.command, &self.dir).await?;
        shell.env("WASH_COMPONENT_PATH", &self.output).envs(&self.config.build.env);
        process::run(&self.command, &mut shell).await?;
        self.built().map_err(|error| output::unwritten(error, &self.command, &self.dir))
    }

    pub(super) fn built(&self) -> anyhow::Result<Built> {
        let ((components, _), output) = (self.resolve()?, output::require(self.output.clone())?);
        let is_workload = self.config.is_workload() || exports_message_handler(&read_file(&output)?);
        Ok(if is_workload { Built::Workload(components) } else { Built::File(output) })
    }

    pub(super) fn outputs(&self) -> Vec<PathBuf> {
        // wasmCloud's templates write their bundles and bindings there, in the package of each component.
        let dev = &self.config.dev;
        let files = dev.components.iter().flat_map(|component| &component.file).chain(&dev.service_file);
        let packages =
            files.chain([&self.output]).filter_map(|file| Some(self.dir.join(file.parent()?.parent()?)));
        packages
            .chain([self.dir.clone()])
            .flat_map(|dir| ["dist", "generated"].map(|name| dir.join(name)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        detect::{Recipe, wash::detect},
        tree::Tree,
    };

    fn project(config: &str) -> (tempfile::TempDir, Option<Box<Wash>>) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".wash")).unwrap();
        std::fs::write(dir.path().join(".wash/config.yaml"), config).unwrap();
        let Some(Recipe::Wash(wash)) = detect(&Tree::new(dir.path()), None).unwrap().map(|found| found.value)
        else {
            return (dir, None);
        };
        (dir, Some(wash))
    }

    #[tokio::test]
    async fn the_configuration_names_the_command_and_the_component() {
        let (dir, kind) = project(
            "version: 2.0.2\ndev: {address: '0.0.0.0:8000'}\n\
             build: {command: 'echo $TEXT > \"$WASH_COMPONENT_PATH\"', env: {TEXT: built}, component_path: shop.wasm}",
        );
        let (kind, component) = (kind.unwrap(), dir.path().join("shop.wasm"));
        assert!(kind.built().is_err());
        assert_eq!(kind.build().await.unwrap(), Built::File(component.clone()));
        assert_eq!(std::fs::read_to_string(component).unwrap(), "built\n");
        assert!(kind.warnings().is_empty());
    }

    #[test]
    fn a_configuration_without_a_command_decides_nothing() {
        for config in ["", "new: {command: npm install}", "build: {component_path: a.wasm}"] {
            assert!(project(config).1.is_none(), "{config}");
        }
    }

    #[test]
    fn a_component_has_its_own_values_and_only_the_names_of_secrets() {
        let (dir, kind) = project(
            "build: {component_path: a.env}\n\
             workload: {config: {a: 1, b: 1}, environment: {config: {C: 1}, configFrom: [c]}, allowedHosts: [a]}\n\
             dev: {components: [{name: job, file: a, config: {b: 2, subscriptions: x}, environment: {secretFrom: [s]}}]}\n\
             configs: {c: {file: a.env}}\n\
             secrets: {s: {inline: {TOKEN: hunter2}, fromEnv: [NARU_TEST_UNSET]}, unused: {file: absent}}",
        );
        std::fs::write(dir.path().join("a.env"), "# note\nC = two $words\n").unwrap();
        let kind = kind.unwrap();
        let Built::Workload(components) = kind.built().unwrap() else { panic!("no workload") };
        assert!(!format!("{components:?}").contains("hunter2"));
        let (main, job) = (&components[0].settings, &components[1].settings);
        assert_eq!(
            [&main.config["b"], &job.config["a"], &job.config["b"], &job.env["C"]],
            ["1", "1", "2", "two $words"]
        );
        assert!(main.withheld.contains("TOKEN") && job.withheld.is_empty() && job.allowed_hosts.is_some());
        assert_eq!(components[1].subscriptions, "x");
        let declared = kind.declared_values().unwrap();
        assert_eq!(
            [declared.secrets["TOKEN"].as_str(), &declared.unset["NARU_TEST_UNSET"]],
            ["hunter2", "--secret"]
        );
    }

    #[test]
    fn a_key_without_effect_is_refused_or_named() {
        for (config, expected) in [
            ("dev:", ""),
            ("workload: {environment: {config: {NATS_URL: a}}}", "would choose no server"),
            ("workload: {environment: {configFrom: [a]}}\nconfigs: {a: {fromEnv: [HOME]}}", "copies $HOME"),
            ("dev: {host_plugins: [], volumes: [{host_path: data, guest_path: /data}]}", ""),
            ("dev: {data_nats_url: 'nats://a'}", "the secret NATS_URL"),
            ("dev: {host_plugins: [{id: a}]}", "does not support `dev.host_plugins`"),
            ("workload: {allowed_hosts: [a]}", "does not support `workload.allowed_hosts`"),
            ("policy: {deny: all}", "does not support `policy`"),
            (
                "workload: {allowedIpNameLookups: [a.test]}",
                "does not support `workload.allowedIpNameLookups`",
            ),
            ("workload: {allowedIpNameLookups: ['*']}", ""),
            ("workload: {config: {subscriptions: a, consumer_group: b}}", "does not support consumer_group"),
            ("dev: {volumes: [{host_path: .wash, guest_path: /data}]}", "are not deployed"),
            ("workload: {environment: {configFrom: [a]}}\nconfigs: {a: {dir: ..}}", "leads out of"),
        ] {
            let (_dir, kind) = project(&format!("build: {{command: make}}\n{config}"));
            let kind = kind.unwrap();
            let unsupported = kind.declared_bindings().describe_keys(|_| true).unwrap_or_default();
            let text = kind
                .declared_values()
                .map_or_else(|error| format!("{error:#}"), |_| kind.warnings().concat() + &unsupported);
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{config}: {text}");
        }
    }
}
