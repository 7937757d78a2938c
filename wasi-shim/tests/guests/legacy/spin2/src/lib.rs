//! Runs scripts with version 2 of Spin's SDK. Commands that start with `rc` call WASI 0.2.0-rc-2023-10-18.

use script::{Result, Script, Show as _, show, sorted, unknown};
use spin_sdk::{
    http::{IncomingRequest, Request, Response},
    wit::wasi::{
        cli::{environment, stdout, terminal_stdout},
        clocks::{monotonic_clock, timezone, wall_clock},
        filesystem::{
            preopens,
            types::{AccessType, Descriptor, DescriptorFlags, Modes, OpenFlags, PathFlags},
        },
        http::{
            outgoing_handler,
            types::{Fields, IncomingBody, Method, OutgoingRequest, RequestOptions, Scheme},
        },
        io::poll::poll_one,
        random::random,
    },
};

const FOLLOW: PathFlags = PathFlags::SYMLINK_FOLLOW;

#[spin_sdk::http_component]
async fn handle(request: IncomingRequest) -> Response {
    let (path, headers) = (request.path_with_query().unwrap_or_default(), request.headers().entries());
    let script = Script { path, headers, body: request.into_body().await.unwrap() };
    Response::new(200, script.run(async |command| execute(command).await).await)
}

async fn execute(command: &[&str]) -> Result {
    match command {
        ["variable", name] => show(spin_sdk::variables::get(name)),
        ["fetch", url, command @ ..] => {
            let response: Response = spin_sdk::http::send(Request::post(*url, command.join(" | "))).await?;
            Ok(format!("{} {}", response.status(), response.body().to_vec().show()))
        }
        ["rc", "env"] => Ok(environment::get_environment().show()),
        ["rc", "print", text] => {
            show(stdout::get_stdout().blocking_write_and_flush(format!("{text}\n").as_bytes()))
        }
        ["rc", "terminal"] => Ok(terminal_stdout::get_terminal_stdout().map(drop).show()),
        ["rc", "random"] => Ok((random::get_random_bytes(16) != random::get_random_bytes(16)).show()),
        ["rc", "timezone"] => Ok(format!(
            "{} {}",
            timezone::display(wall_clock::now()).name,
            timezone::utc_offset(wall_clock::now())
        )),
        ["rc", "sleep"] => {
            let start = monotonic_clock::now();
            poll_one(&monotonic_clock::subscribe(start + 5_000_000, true));
            poll_one(&monotonic_clock::subscribe(5_000_000, false));
            Ok((monotonic_clock::now() >= start + 10_000_000).show())
        }
        ["rc", "fields"] => Ok(fields()),
        ["rc", "trailers", authority, millis] => trailers(authority, millis.parse()?),
        ["rc", mount, operation @ ..] => {
            let mount = preopens::get_directories().into_iter().find(|(_, path)| path == mount);
            files(&mount.ok_or("no such mount")?.0, operation)
        }
        _ => unknown(command),
    }
}

fn fields() -> String {
    let fields = Fields::new(&["a", "b", "connection"].map(|name| (name.into(), "1".into())));
    fields.append("a", b"2");
    fields.delete("b");
    fields.set("c", &["3".into()]);
    fields.set("host", &["forged".into()]);
    sorted(fields.entries()).show()
}

/// The number of trailers in the response to a GET with a timeout.
fn trailers(authority: &str, millis: u32) -> Result {
    let request = OutgoingRequest::new(
        &Method::Get,
        Some("/"),
        Some(&Scheme::Http),
        Some(authority),
        &Fields::new(&[]),
    );
    let options = RequestOptions {
        connect_timeout_ms: None,
        first_byte_timeout_ms: Some(millis),
        between_bytes_timeout_ms: None,
    };
    let response = outgoing_handler::handle(request, Some(options))?;
    poll_one(&response.subscribe());
    let trailers = IncomingBody::finish(response.get().ok_or("pending")???.consume()?);
    poll_one(&trailers.subscribe());
    Ok(trailers.get().ok_or("pending")??.entries().len().to_string())
}

fn files(dir: &Descriptor, operation: &[&str]) -> Result {
    let open = |path| dir.open_at(FOLLOW, path, OpenFlags::empty(), DescriptorFlags::READ, Modes::READABLE);
    match *operation {
        ["read", path] => show(open(path)?.read_via_stream(0)?.blocking_read(4096)),
        ["size", path] => Ok(dir.stat_at(FOLLOW, path)?.size.show()),
        ["list"] => {
            let entries = dir.read_directory()?;
            Ok(sorted(std::iter::from_fn(|| Some(entries.read_directory_entry().unwrap()?.name)).collect())
                .show())
        }
        [verb, from, to] => {
            let file = dir.open_at(FOLLOW, to, OpenFlags::CREATE, DescriptorFlags::WRITE, Modes::WRITABLE)?;
            let (input, output) = (open(from)?.read_via_stream(0)?, file.write_via_stream(0)?);
            match verb {
                "forward" => show(output.forward(input)),
                "blocking-splice" => show(output.blocking_splice(input, 3)),
                _ => unknown(operation),
            }
        }
        ["lock"] => show(dir.lock_shared()),
        ["access", path] => show(dir.access_at(FOLLOW, path, AccessType::Exists)),
        ["chmod", path] => show(dir.change_file_permissions_at(FOLLOW, path, Modes::EXECUTABLE)),
        _ => unknown(operation),
    }
}
