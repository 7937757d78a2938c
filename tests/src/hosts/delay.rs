//! Delays a link in user space, because not every kernel has netem.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::fd::AsRawFd as _,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use crate::linux::run;

/// A TAP device has no offloads, so its frames are no larger than the MTU and a header.
const MAX_FRAME_BYTES: usize = 2048;
const MAX_FRAMES_IN_FLIGHT: usize = 4096;

/// Puts two TAP devices between `link` and its `bridge`, and relays their frames until the process exits. Those from the
/// link are delayed.
pub(super) fn insert(link: &str, bridge: &str, delay: Duration) {
    let [own_bridge, inner, outer] = ["bridge", "inner", "outer"].map(|suffix| format!("{link}-{suffix}"));
    let [inner_tap, outer_tap] = [&inner, &outer].map(|name| Arc::new(tap(name)));
    relay(inner_tap.clone(), outer_tap.clone(), delay);
    relay(outer_tap, inner_tap, Duration::ZERO);
    run("ip", &["link", "add", &own_bridge, "up", "arp", "off", "type", "bridge"]);
    for (port, master) in [(&*outer, bridge), (&*inner, &*own_bridge), (link, &*own_bridge)] {
        run("ip", &["link", "set", port, "master", master, "up"]);
    }
}

#[allow(unsafe_code, reason = "none of our libraries wraps this ioctl")]
fn tap(name: &str) -> File {
    naru_test_needs::file("/dev/net/tun");
    let file = File::options().read(true).write(true).open("/dev/net/tun").expect("TAP devices need root");
    // An `ifreq`: the name, and then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TAP | libc::IFF_NO_PI) as i16).to_ne_bytes());
    // SAFETY: the kernel reads and writes an `ifreq` at the pointer, which is valid for the call.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    assert_eq!(result, 0, "cannot create {name}: {}", std::io::Error::last_os_error());
    file
}

fn relay(from: Arc<File>, to: Arc<File>, delay: Duration) {
    let (sender, frames) = mpsc::sync_channel(MAX_FRAMES_IN_FLIGHT);
    spawn_with_priority(move || {
        let mut buffer = [0; MAX_FRAME_BYTES];
        while let Ok(length) = (&*from).read(&mut buffer) {
            sender.send((Instant::now() + delay, buffer[..length].to_vec())).expect("the writer runs");
        }
    });
    spawn_with_priority(move || {
        for (due, frame) in frames {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let _ = (&*to).write_all(&frame); // A device that is not up yet loses its frames.
        }
    });
}

/// At the usual priority, the delay would grow with the load.
fn spawn_with_priority(work: impl FnOnce() + Send + 'static) {
    thread::spawn(move || {
        let _ = rustix::process::nice(-20); // A container may not allow it.
        work();
    });
}
