//! The disk space of tenants' images.

use std::io::ErrorKind;

use naru_oci_fallback::{Image, ImageStore, Limits, PullError};

use crate::support::*;

const QUOTA: u64 = 1 << 20;

async fn import(store: &ImageStore, tenant: &str, name: &str, items: &[Item]) -> Result<Image, PullError> {
    import_layers(&store.for_tenant(tenant, QUOTA).await, name, &[tar_of(items)])
}

#[tokio::test]
async fn files_and_unlisted_directories_are_refused_before_they_are_unpacked() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    let nested = (0..10).map(|top| file(&format!("{top}/{}file", "a/".repeat(40)), b"")).collect();
    for items in [vec![file("large", &vec![1; 2 << 20])], nested] {
        let result = import(&store, "shop", "bomb", &items).await;
        assert!(matches!(result, Err(PullError::OverQuota { .. })), "{result:?}");
        assert_eq!(entries(&dir.path().join("layers")), 0);
    }
}

#[tokio::test]
async fn a_tenant_loses_only_its_own_unused_images_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let half = |byte| [file("half", &vec![byte; 600 << 10])];
    import(&store(dir.path()), "blog", "other", &half(1)).await.unwrap();
    let old = import(&store(dir.path()), "shop", "old", &half(2)).await.unwrap();
    let store = store(dir.path());
    let lease = store.lease(&old);
    assert!(matches!(import(&store, "shop", "new", &half(3)).await, Err(PullError::OverQuota { .. })));
    drop(lease);
    assert!(import(&store, "shop", "new", &half(3)).await.unwrap().size > 600 << 10);
    assert_eq!(["other", "old", "new"].map(|name| store.get(name).is_some()), [true, false, true]);
}

#[tokio::test]
async fn only_tenants_stop_at_their_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let limits = Limits { tenant_reserve_bytes: u64::MAX, ..Limits::default() };
    let (store, items) = (ImageStore::open_with_limits(dir.path(), limits).unwrap(), [file("small", b"1")]);
    let result = import(&store, "shop", "web", &items).await;
    assert!(
        matches!(&result, Err(PullError::Io(error)) if error.kind() == ErrorKind::StorageFull),
        "{result:?}"
    );
    import_layers(&store, "web", &[tar_of(&items)]).unwrap();
}

#[tokio::test]
async fn compiled_code_counts_once_for_each_key_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let old = import(&store(dir.path()), "shop", "old", &[file("a", b"1")]).await.unwrap();
    let new = import(&store(dir.path()), "shop", "new", &[file("a", b"2")]).await.unwrap();
    store(dir.path()).charge_code(&old.digest, ("shared", 600 << 10), "shop", QUOTA).unwrap();
    let store = store(dir.path());
    let _lease = store.lease(&old);
    let charge = |key: &str, quota| store.charge_code(&new.digest, (key, 600 << 10), "shop", quota);
    assert!(matches!(charge("own", QUOTA), Err(PullError::OverQuota { .. })));
    assert!(!store.has_code("own"));
    charge("shared", QUOTA).unwrap();
    charge("shared", 0).expect("a lower quota does not prevent restarts");
}
