//! Keeps one worker for each Queue.

use std::{sync::Arc, time::Duration};

use naru_application::queue::Queue;
use naru_store::{Key, Scope, Watch};
use tokio::{task::JoinSet, time::sleep};

use super::{
    context::Context,
    roster::{Handle, QUEUES},
    worker::{Worker, joined},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Dropping it stops the workers and their deliveries.
struct Workers {
    context: Arc<Context>,
    /// Each returns its Queue's key.
    tasks: JoinSet<Key>,
}

/// Never returns.
pub async fn run(context: Arc<Context>) {
    // With an old spec, a worker would take a schedule for changed, and forget the tick that it has missed.
    while context.objects.read_index().await.is_err() || context.rows.latest().await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    let mut workers = Workers { context, tasks: JoinSet::new() };
    loop {
        workers.follow().await;
        sleep(RETRY_DELAY).await;
    }
}

impl Workers {
    /// Lists and watches the Queues. Returns if the watch falls behind.
    async fn follow(&mut self) {
        let Some(mut watch) = self.list() else { return };
        loop {
            tokio::select! {
                event = watch.next() => match event {
                    Ok(event) => self.update(&event.entry.key),
                    Err(_) => return,
                },
                Some(result) = self.tasks.join_next() => {
                    if let Some(key) = joined(result) {
                        self.context.roster.handles.lock().remove(&key);
                        // The Queue may have been created again.
                        self.update(&key);
                    }
                }
            }
        }
    }

    fn list(&mut self) -> Option<Watch> {
        let (snapshot, scope) = (self.context.objects.snapshot(), Scope::all(QUEUES));
        let mut keys: Vec<_> = self.context.roster.handles.lock().keys().cloned().collect();
        keys.extend(snapshot.range(&scope, None).map(|entry| entry.key.clone()));
        for key in &keys {
            self.update(key);
        }
        self.context.objects.watch(scope, snapshot.revision()).ok()
    }

    fn update(&mut self, key: &Key) {
        let roster = &self.context.roster;
        let is_readable = || {
            let entry = self.context.objects.snapshot().get(key);
            entry.is_some_and(|entry| entry.typed::<Queue>().is_ok())
        };
        if roster.handle(key).is_none() && is_readable() {
            let handle = Arc::new(Handle::default());
            roster.handles.lock().insert(key.clone(), handle.clone());
            let (worker, key) = (Worker::new(&self.context, key, handle), key.clone());
            self.tasks.spawn(async move {
                worker.run().await;
                key
            });
        }
        roster.notify_changed(key);
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.context.roster.handles.lock().clear();
    }
}
