//! Lets a new commit index travel to a follower with the next entries.
//!
//! After each commit, openraft sends an append without entries. It doubles the calls per commit, and the next entries
//! would have to wait for its reply.

use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

/// The longest extra time until a follower applies an entry.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// Holds back each empty request, and drops it if another follows. A heartbeat is not delayed, because its stream ends.
pub(crate) fn coalesce<T>(requests: impl Stream<Item = T> + Unpin, is_empty: fn(&T) -> bool) -> impl Stream<Item = T> {
    stream::unfold(requests.fuse(), move |mut requests| async move {
        let mut request = requests.next().await?;
        let deadline = Instant::now() + DELAY_MAX;
        while is_empty(&request)
            && let Ok(Some(next)) = timeout_at(deadline, requests.next()).await
        {
            request = next;
        }
        Some((request, requests))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn empty_request_is_sent_only_if_no_other_follows() {
        let (requests, is_empty) = (|| stream::iter(["a", "", "", "b", "c", ""]), |request: &&str| request.is_empty());
        let ended: Vec<_> = coalesce(requests(), is_empty).collect().await;
        let idle: Vec<_> = coalesce(requests().chain(stream::pending()), is_empty).take(4).collect().await;
        assert_eq!([ended, idle], [["a", "b", "c", ""]; 2]);
    }
}
