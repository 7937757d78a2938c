//! Divides a budget by max-min fairness: among namespaces, and then among the workloads of each.

/// Limits in bytes.
#[derive(Clone, Copy)]
pub struct Budget {
    pub namespace: usize,
    pub node: usize,
}

impl Budget {
    /// Each workload with the size that it may keep. `usage` returns its namespace, by which `workloads` are sorted, and its size.
    pub fn limits<T>(self, workloads: &[T], usage: impl Fn(&T) -> (&String, usize)) -> Vec<(&T, usize)> {
        let usages: Vec<_> = workloads.iter().map(usage).collect();
        let namespaces = usages.chunk_by(|(one, _), (other, _)| one == other);
        let sizes: Vec<Vec<usize>> =
            namespaces.map(|usages| usages.iter().map(|(_, size)| *size).collect()).collect();
        let totals = sizes.iter().map(|sizes| self.namespace.min(sizes.iter().sum())).collect();
        let share = fair_share(totals, self.node).min(self.namespace);
        let limits = sizes.into_iter().flat_map(|sizes| {
            let count = sizes.len();
            std::iter::repeat_n(fair_share(sizes, share), count)
        });
        workloads.iter().zip(limits).collect()
    }
}

/// The largest limit with which `sizes` fit into `budget` together.
fn fair_share(mut sizes: Vec<usize>, mut budget: usize) -> usize {
    sizes.sort_unstable();
    for (index, size) in sizes.iter().enumerate() {
        let equal = budget / (sizes.len() - index);
        if *size > equal {
            return equal;
        }
        budget -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_small_users_leave_goes_to_the_large_ones() {
        assert_eq!(fair_share(vec![500, 10, 90, 60], 200), 65);
        assert_eq!(fair_share(vec![100, 100], 200), usize::MAX);
    }

    #[test]
    fn a_namespace_is_limited_by_its_own_budget_and_by_its_share_of_the_node() {
        let workloads =
            [("a", 500), ("a", 10), ("b", 30)].map(|(namespace, size)| (namespace.to_owned(), size));
        let kept = |budget: Budget| -> Vec<_> {
            let limits = budget.limits(&workloads, |(namespace, size)| (namespace, *size));
            limits.into_iter().map(|((_, size), limit)| limit.min(*size)).collect()
        };
        assert_eq!(kept(Budget { namespace: 100, node: 1000 }), [90, 10, 30]);
        assert_eq!(kept(Budget { namespace: 100, node: 100 }), [60, 10, 30]);
    }
}
