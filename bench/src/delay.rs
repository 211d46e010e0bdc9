//! A TCP proxy that adds latency between nodes. Unlike `tc netem`, it needs no privileges or kernel module.
//!
//! It uses threads, because tokio's timers round up to whole milliseconds.
use anyhow::Result;
use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// Returns a port that reaches `port` with `round_trip` added. The proxy runs until the process exits.
pub(crate) fn delayed(port: u16, round_trip: Duration) -> Result<u16> {
    if round_trip.is_zero() {
        return Ok(port);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let proxy_port = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the node is not listening yet, the client sees its connection close.
            drop(connect(&client, port, round_trip / 2));
        }
    });
    Ok(proxy_port)
}

fn connect(client: &TcpStream, port: u16, one_way: Duration) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", port))?;
    relay(client.try_clone()?, server.try_clone()?, one_way)?;
    relay(server, client.try_clone()?, one_way)
}

/// Copies one direction. Reading continues during the delay, so that the delay does not limit throughput.
fn relay(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_unchanged_after_the_round_trip_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let round_trip = Duration::from_millis(40);
        let port = delayed(listener.local_addr().unwrap().port(), round_trip).unwrap();
        thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            io::copy(&mut &stream, &mut &stream)
        });
        let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (started, mut echoed) = (Instant::now(), [0; 4]);
        client.write_all(b"ping").unwrap();
        client.read_exact(&mut echoed).unwrap();
        assert_eq!(&echoed, b"ping");
        assert!(started.elapsed() >= round_trip);
    }
}
