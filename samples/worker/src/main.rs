//! A command module: counts primes, prints the result and exits; or keeps ticking; or appends to a file.
//!
//! Arguments: `primes N` (default 100000), `tick SECONDS` (prints a line each second, for that long), `exit CODE`,
//! `journal FILE` (adds a line to the file, prints the number of lines, and waits).

use std::{
    fs::{File, read_to_string},
    io::Write as _,
    thread::sleep,
    time::Duration,
};

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |index: usize, default: u64| args.get(index).and_then(|arg| arg.parse().ok()).unwrap_or(default);
    match args.first().map_or("primes", String::as_str) {
        "primes" => {
            let limit = number(1, 100_000);
            println!("counting primes below {limit}");
            println!("there are {}", primes_below(limit));
        }
        "tick" => {
            for tick in 1..=number(1, 60) {
                println!("tick {tick}");
                sleep(Duration::from_secs(1));
            }
        }
        "journal" => {
            let name = args.get(1).map_or("/data/starts", String::as_str);
            let added = File::options().create(true).append(true).open(name).and_then(|mut file| {
                writeln!(file, "started")?;
                file.sync_all()
            });
            match added.and_then(|()| read_to_string(name)) {
                Ok(text) => println!("start number {}", text.lines().count()),
                Err(error) => {
                    eprintln!("worker: {name}: {error}");
                    std::process::exit(1);
                }
            }
            sleep(Duration::MAX);
        }
        "exit" => {
            let code = number(1, 1);
            eprintln!("leaving with exit code {code}");
            std::process::exit(i32::try_from(code).unwrap_or(1));
        }
        other => {
            eprintln!("worker: no such task: {other}");
            std::process::exit(2);
        }
    }
}

fn primes_below(limit: u64) -> usize {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut composite = vec![false; limit];
    let mut count = 0;
    for candidate in 2..limit {
        if composite[candidate] {
            continue;
        }
        count += 1;
        // Smaller multiples have smaller factors. The square may not fit into a 32-bit usize.
        if candidate < limit / candidate + 1 {
            for multiple in (candidate * candidate..limit).step_by(candidate) {
                composite[multiple] = true;
            }
        }
    }
    count
}
