//! The facts about a Django project that a deployment checks.

use std::fs;

use naru_oci_fallback::content_digest;

use crate::{
    advice::{
        code::Code,
        django::{self, StartCommand},
    },
    detect::Recipe,
    plan::Plan,
    tree::read_lossy,
};

/// The depth to which `manage.py` and the scripts of a start command are searched.
const MAX_DEPTH: usize = 4;

/// The way in which a command in a project's image gets the Django settings of its server.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum DjangoSetup {
    /// Naru starts the server with this `module:name`.
    Entry(String),
    /// Both are guesses: the server's module, and the path of `manage.py` in the project. The `digest` of that file's words
    /// finds it elsewhere in the image.
    Dockerfile { module: Option<String>, manage: String, digest: String },
    /// `reason` is a clause that can follow "since".
    Unknown { reason: String },
}

impl Plan {
    /// `None` unless it is a Django project with a database, whose container is not known to run `migrate` by itself.
    pub(crate) fn django_setup(&self) -> anyhow::Result<Option<DjangoSetup>> {
        let entry = self.python_entry();
        if entry.is_none() && !matches!(self.recipe(), Recipe::Dockerfile(_)) {
            return Ok(None);
        }
        let tree = self.tree();
        let files: Vec<_> = tree.files(|file| file.depth() <= MAX_DEPTH).collect();
        let scripts = files.iter().filter(|file| file.ends_with("manage.py"));
        let Some(manage) = scripts.min_by_key(|file| file.components().count()) else { return Ok(None) };
        if Code::read(&self.dir)?.find(&["DATABASES"]).is_none() {
            return Ok(None);
        }
        if let Some(entry) = entry {
            return Ok(Some(DjangoSetup::Entry(entry.to_owned())));
        }
        let words = read_lossy(manage).split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let digest = content_digest(words.as_bytes());
        let manage = manage.strip_prefix(tree.dir())?.to_string_lossy().into_owned();
        let start = StartCommand::read(&read_lossy(self.manifest()), files);
        Ok((!start.migrates()).then(|| match start.reason_against_release() {
            Some(reason) => DjangoSetup::Unknown { reason: reason.into() },
            None => DjangoSetup::Dockerfile { module: start.module(), manage, digest },
        }))
    }

    /// The file that turns Django's `DEBUG` on, if no code can turn it off. `variable` gives the values that the container gets.
    pub fn django_debug_file(
        &self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Option<String>> {
        let Some(code) = self.django_code()? else { return Ok(None) };
        let dockerfile = fs::read_to_string(self.manifest()).ok().filter(|_| self.has_dockerfile());
        let variable = |name: &str| {
            let is_in_image = dockerfile.as_ref().is_some_and(|text| text.contains(name));
            variable(name).or_else(|| is_in_image.then(String::new))
        };
        Ok(django::debug_file(&code, variable))
    }

    /// The file that has the value of Django's `SECRET_KEY`, if no code can replace that.
    pub fn django_secret_key_file(&self) -> anyhow::Result<Option<String>> {
        Ok(self.django_code()?.as_ref().and_then(django::secret_key_file))
    }

    /// Whether a Dockerfile builds it, and so decides how it starts.
    pub fn has_dockerfile(&self) -> bool {
        self.is_linux() && self.linux_reason().is_none()
    }

    pub fn is_django(&self) -> bool {
        self.image().is_none() && self.dir.join("manage.py").is_file()
    }

    fn django_code(&self) -> anyhow::Result<Option<Code>> {
        self.is_django().then(|| Code::read(&self.dir)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_key_is_in_the_code_unless_other_code_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let key_file = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            Plan::detect(dir.path()).unwrap().unwrap().django_secret_key_file().unwrap()
        };
        fs::write(dir.path().join("manage.py"), "").unwrap();
        assert_eq!(key_file("Dockerfile", "FROM python"), None);
        assert_eq!(key_file("base.py", "SECRET_KEY = 'django-insecure-1'").as_deref(), Some("base.py"));
        assert_eq!(key_file("live.py", "SECRET_KEY = os.environ['KEY']"), None);
    }

    #[test]
    fn a_dockerfile_gets_migrations_unless_its_start_runs_them_or_hides_the_database() {
        let guess = |module: Option<&str>| {
            Some(DjangoSetup::Dockerfile {
                module: module.map(String::from),
                manage: "site/manage.py".into(),
                digest: content_digest(b"set DJANGO_SETTINGS_MODULE"),
            })
        };
        let unknown = |reason: &str| Some(DjangoSetup::Unknown { reason: reason.into() });
        for (dockerfile, script, expected) in [
            ("CMD gunicorn shop.wsgi:application", "python manage.py migrate", guess(Some("shop.wsgi"))),
            ("RUN python manage.py migrate\nCMD python manage.py runserver", "", guess(None)),
            ("CMD python manage.py migrate && \\\n  gunicorn shop.wsgi", "", None),
            ("ENTRYPOINT [\"/start\"]", "python manage.py migrate", None),
            ("CMD /start", "# python manage.py migrate\nuvicorn shop.asgi:app", guess(Some("shop.asgi"))),
            ("CMD /start", "export DATABASE_URL=$URL", unknown("its start command chooses the settings")),
            ("FROM distroless/python3", "", unknown("its image has no shell")),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("site")).unwrap();
            for (name, text) in [
                ("Dockerfile", format!("FROM python\n{dockerfile}").as_str()),
                ("site/manage.py", "set\r\n  DJANGO_SETTINGS_MODULE\n"),
                ("site/settings.py", "DATABASES = {}"),
                ("site/start", script),
            ] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            let plan = Plan::detect(dir.path()).unwrap().unwrap();
            assert_eq!(plan.django_setup().unwrap(), expected, "{dockerfile}: {script}");
        }
    }
}
