use futures::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
    runtime::{Builder, LocalOptions},
};

use super::*;

/// Runs each of these tests with `send`, and with io_uring.
macro_rules! test_both_ways {
    ($($test:ident),+) => {
        mod with_send {
            $(#[test] fn $test() { super::$test(false); })+
        }

        mod with_io_uring {
            $(#[test] #[ignore = "needs io_uring: run `cargo xtask test`"] fn $test() { super::$test(true); })+
        }
    };
}

test_both_ways!(
    a_write_waits_only_for_the_tasks_that_are_already_runnable,
    small_and_large_writes_arrive_in_order,
    a_backlog_blocks_writes_and_is_sent_without_its_owner,
    a_stream_is_not_batched_until_the_peer_answers,
    a_dropped_socket_sends_its_batched_write,
    a_peer_that_does_not_read_keeps_no_dropped_socket,
    a_failed_backlog_fails_the_next_write,
    a_reset_that_a_write_has_noticed_is_no_clean_end
);

/// Runs a test with batches, on a connection with small buffers.
fn with_connection(has_io_uring: bool, test: impl AsyncFnOnce(Socket, TcpStream)) {
    if has_io_uring {
        // Otherwise the batch would fall back to `send`, and the test would pass.
        check_io_uring().unwrap();
    }
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
        .unwrap();
    runtime.block_on(async {
        tokio::task::spawn_local(batch_writes(has_io_uring));
        let server = TcpSocket::new_v4().unwrap();
        let client = TcpSocket::new_v4().unwrap();
        server.set_recv_buffer_size(4_096).unwrap();
        client.set_send_buffer_size(4_096).unwrap();
        server.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = server.listen(1).unwrap();
        let stream = client
            .connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (peer, _) = listener.accept().await.unwrap();
        assert!(BATCH.with_borrow(Option::is_some));
        test(Socket::new(stream), peer).await;
    });
}

/// Writes until the socket has a backlog, as if the peer sent requests but read nothing. Returns
/// the data.
async fn fill(socket: &mut Socket) -> Vec<u8> {
    let mut written = Vec::new();
    for byte in 0.. {
        socket.bytes_since_read = 0;
        socket
            .write_all(&vec![byte; BATCHED_BYTES_MAX])
            .await
            .unwrap();
        written.extend(vec![byte; BATCHED_BYTES_MAX]);
        if poll_fn(|cx| socket.poll_sent(cx)).now_or_never().is_none() {
            break;
        }
    }
    written
}

fn is_batched(shared: &Shared) -> bool {
    matches!(*shared.last_write.borrow(), LastWrite::Batched)
}

async fn receive(mut peer: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    peer.read_to_end(&mut received).await.unwrap();
    received
}

fn a_write_waits_only_for_the_tasks_that_are_already_runnable(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, _peer| {
        let shared = socket.shared.clone();
        let spawn_observer = || {
            let shared = shared.clone();
            tokio::task::spawn_local(async move { is_batched(&shared) })
        };
        let earlier = spawn_observer();
        socket.write_all(b"data").await.unwrap();

        let later = spawn_observer();
        assert!(
            earlier.await.unwrap(),
            "the write has left before the end of the round"
        );
        assert!(
            !later.await.unwrap(),
            "the write has waited for a later task"
        );
    });
}

fn small_and_large_writes_arrive_in_order(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, peer| {
        let receiving = tokio::task::spawn_local(receive(peer));
        let sizes = [1, 900, 20_000, 5, 40_000].into_iter().cycle();
        let writes: Vec<_> = (0..20)
            .zip(sizes)
            .map(|(byte, size)| vec![byte; size])
            .collect();
        for data in &writes {
            socket.write_all(data).await.unwrap();
        }
        socket.write_all(b"end").await.unwrap();
        socket.shutdown().await.unwrap();
        assert!(receiving.await.unwrap() == [&writes.concat()[..], b"end"].concat());
    });
}

fn a_backlog_blocks_writes_and_is_sent_without_its_owner(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, mut peer| {
        let written = fill(&mut socket).await;
        assert!(socket.write(b"more").now_or_never().is_none());
        let mut received = vec![0; written.len()];
        peer.read_exact(&mut received).await.unwrap();
        assert!(received == written);
    });
}

fn a_stream_is_not_batched_until_the_peer_answers(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, mut peer| {
        socket.bytes_since_read = BATCHED_BYTES_MAX;
        socket.write_all(b"more").await.unwrap();
        assert!(!is_batched(&socket.shared));
        peer.write_all(b"?").await.unwrap();
        socket.read_u8().await.unwrap();
        socket.write_all(b"answer").await.unwrap();
        assert!(is_batched(&socket.shared));
    });
}

fn a_dropped_socket_sends_its_batched_write(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, peer| {
        socket.write_all(b"last").await.unwrap();
        drop(socket);
        assert_eq!(receive(peer).await, b"last");
    });
}

fn a_peer_that_does_not_read_keeps_no_dropped_socket(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, _peer| {
        fill(&mut socket).await;
        let shared = Rc::downgrade(&socket.shared);
        drop(socket);
        tokio::task::yield_now().await;
        assert!(shared.upgrade().is_none());
    });
}

fn a_failed_backlog_fails_the_next_write(has_io_uring: bool) {
    with_connection(has_io_uring, async |mut socket, peer| {
        fill(&mut socket).await;
        drop(peer);
        assert!(socket.write(b"more").await.is_err() && socket.has_failed());
    });
}

fn a_reset_that_a_write_has_noticed_is_no_clean_end(has_io_uring: bool) {
    for length in [1, BATCHED_BYTES_MAX + 1] {
        with_connection(has_io_uring, async |mut socket, peer| {
            SockRef::from(&peer)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
            drop(peer);
            while socket.write(&vec![0; length]).await.is_ok() {}
            assert!(socket.read(&mut [0]).await.is_err());
        });
    }
}
