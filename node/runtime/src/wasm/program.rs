//! Chooses the module that a container runs, and its arguments.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use k8s_cri::v1::{ContainerConfig, LinuxContainerResources};
use naru_model::image_name::ImageName;
use naru_oci_fallback::{FileTree, Image, ImageFiles, ImageKind, ProgramFile, ProgramSearch};
use naru_wasi_shim::{Module, ModuleKind};

use super::{blocking::blocking, name_of};
use crate::backend::{CreateRequest, CreatedContainer, RunningContainer, command_line};

/// The module of a container that is not a Spin application.
pub struct ChosenProgram {
    pub file: PathBuf,
    pub digest: String,
    /// The command line, with the program's name first.
    pub args: Vec<String>,
}

/// A container whose command line names no program. As with Linux, its start fails, so the restart policy applies.
pub struct MissingProgram(pub String);

impl MissingProgram {
    /// For a task with an image of this `kind`.
    pub fn for_task(kind: &str) -> Self {
        Self(format!(
            "{kind} has no commands, unlike Python, Linux images and wasi:cli programs: use `migrations` in naru.toml, \
             `naru db sql` or a queue"
        ))
    }
}

#[async_trait]
impl CreatedContainer for MissingProgram {
    async fn start(
        self: Box<Self>,
        _resources: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String> {
        Err(self.0)
    }
}

/// Chooses the program. `files` are those of the image; a bare module needs none.
///
/// # Errors
/// The outer error says why the image cannot be read.
pub async fn choose(
    request: CreateRequest<'_>,
    files: Option<Arc<ImageFiles>>,
) -> Result<Result<ChosenProgram, MissingProgram>, String> {
    let CreateRequest { image, config, .. } = request;
    let ImageKind::Wasm { file, .. } = &image.kind else { return Err("it is not WebAssembly".into()) };
    let own =
        ChosenProgram { file: file.clone(), digest: image.content_digest.clone(), args: args(image, config) };
    let Some(files) = files.filter(|_| !image.is_bare_module) else {
        return Ok(check_function(&own.args[0]).map(|()| own));
    };
    let is_named = !command_line(image, config).is_empty();
    let path = request.env().into_iter().find(|(name, _)| name == "PATH").map(|(_, path)| path);
    let working_dir = Some(config.working_dir.clone()).filter(|dir| !dir.is_empty());
    let image_working_dir = image.working_dir.clone();
    blocking(move || {
        let search = is_named.then(|| ProgramSearch {
            word: &own.args[0],
            path: path.as_deref(),
            working_dir: working_dir.as_deref(),
            image_working_dir: image_working_dir.as_deref(),
        });
        let found = find(search, &files.root()?);
        Ok::<_, std::io::Error>(match found {
            // The image's own program has a copy whose content was verified.
            Ok(found) if found.content == own.digest => Ok(own),
            Ok(found) => {
                Ok(ChosenProgram { file: files.content(&found.content)?, digest: found.content, ..own })
            }
            Err(missing) => Err(missing),
        })
    })
    .await
}

/// Checks that `module` can run a task whose command line begins with `word`.
pub fn check_task(request: CreateRequest<'_>, module: &Module, word: &str) -> Result<(), MissingProgram> {
    if !module.kinds().any(ModuleKind::is_command) {
        return Err(MissingProgram::for_task(
            "a JavaScript application or a component that only has handlers",
        ));
    }
    // An interpreter looks the word up itself. Any other bare module would ignore it, and run as if nothing were named.
    let own = program_name(request.image, &name_of(request.config));
    if request.image.is_bare_module && module.kind().is_command() && word != own {
        return Err(MissingProgram(format!(
            "the image has no program \"{word:.200}\": begin the command with \"{own:.200}\", its only one"
        )));
    }
    Ok(())
}

/// The warning for an exec probe or hook whose first word does not name `own`, the container's program.
pub fn exec_warning(own: &str, command: &[String]) -> Option<String> {
    let word = command.first().filter(|word| Path::new(word).file_stem() != Path::new(own).file_stem())?;
    Some(format!(
        "an exec probe or hook names \"{word:.200}\", but runs the container's own module \"{own:.200}\" with the \
         remaining arguments; begin the command with the module's name, or use another kind of probe or hook"
    ))
}

fn find(search: Option<ProgramSearch<'_>>, root: &FileTree) -> Result<ProgramFile, MissingProgram> {
    let Some(search) = search else {
        return root.only_module().ok_or_else(|| {
            MissingProgram(
                "no command specified: neither the image nor the container has one, and the image does not have \
                 exactly one .wasm file"
                    .into(),
            )
        });
    };
    if let Some(found) = search.find(root) {
        return Ok(found);
    }
    check_function(search.word)?;
    let reason = if search.word.contains('/') {
        "no such file or directory"
    } else {
        "executable file not found in $PATH"
    };
    Err(MissingProgram(format!(
        "exec: \"{:.200}\": {reason}; the command line must begin with a WebAssembly file of the image",
        search.word
    )))
}

/// Refuses runwasi's `FILE#FUNCTION`, instead of calling another function.
fn check_function(word: &str) -> Result<(), MissingProgram> {
    if word.split_once('#').is_some_and(|(_, function)| function != "_start") {
        return Err(MissingProgram(format!(
            "exec: \"{word:.200}\": choosing a function with # is not supported; name only the file, whose _start is called"
        )));
    }
    Ok(())
}

/// The command line, which is never empty. A bare module has no file name, so its `args` follow a supplied one.
fn args(image: &Image, config: &ContainerConfig) -> Vec<String> {
    let mut args = command_line(image, config);
    let begins_with_args =
        config.command.is_empty() && image.entrypoint.is_empty() && !config.args.is_empty();
    if args.is_empty() || image.is_bare_module && begins_with_args {
        args.insert(0, program_name(image, &name_of(config)));
    }
    args
}

/// Derives the program's name from the image name that the user wrote, if the agent passes it: one file may be imported
/// under several names.
fn program_name(image: &Image, name: &str) -> String {
    let by_digest = name.starts_with("sha256:");
    let name = if by_digest { image.names.first().map_or("main", String::as_str) } else { name };
    ImageName::split(name).base_name().to_owned()
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::ImageSpec;
    use naru_oci_fallback::ImageStore;

    use super::*;

    #[test]
    fn a_probe_gets_a_warning_unless_it_names_the_module() {
        for (word, is_warned) in
            [("/bin/false", true), ("cat", true), ("server", false), ("./server.wasm", false)]
        {
            assert_eq!(exec_warning("/app/server.wasm", &[word.to_owned()]).is_some(), is_warned, "{word}");
        }
    }

    #[test]
    fn only_a_bare_module_gets_a_name_before_its_args() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hello.wasm");
        std::fs::write(&file, b"\0asm\x01\0\0\0").unwrap();
        let bare =
            ImageStore::open(&dir.path().join("store")).unwrap().import("hello:v1", &file, None).unwrap();
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let with_cmd = Image { is_bare_module: false, cmd: words("/app.wasm x"), ..bare.clone() };
        let with_entrypoint = Image { entrypoint: words("/app.wasm"), cmd: words("x"), ..bare.clone() };
        let rows = [
            (&bare, "example.com/other:v2", "", "", "other"),
            (&bare, "sha256:12ab", "", "y", "hello y"),
            (&bare, "hello", "name", "y", "name y"),
            (&with_cmd, "hello", "", "", "/app.wasm x"),
            (&with_cmd, "hello", "", "/other.wasm y", "/other.wasm y"),
            (&with_entrypoint, "hello", "", "", "/app.wasm x"),
            (&with_entrypoint, "hello", "", "y", "/app.wasm y"),
            (&with_entrypoint, "hello", "/other", "", "/other"),
        ];
        for (image, name, command, extra, expected) in rows {
            let config = ContainerConfig {
                image: Some(ImageSpec { image: name.into(), ..ImageSpec::default() }),
                command: words(command),
                args: words(extra),
                ..ContainerConfig::default()
            };
            assert_eq!(args(image, &config), words(expected));
        }
    }
}
