//! Grouping of jobs into concurrent waves, by greedy graph colouring in input order.
use alloc::vec::Vec;

/// A bit set of jobs. The sets for 1,000 mutually conflicting jobs use 125 kB.
#[derive(Debug, Clone, Default)]
pub(super) struct JobSet(Vec<u64>);

impl JobSet {
    pub(super) fn insert(&mut self, job: usize) {
        let words = self.0.len().max(job / 64 + 1);
        self.0.resize(words, 0);
        self.0[job / 64] |= 1 << (job % 64);
    }

    pub(super) fn add_all(&mut self, others: &Self) {
        let words = self.0.len().max(others.0.len());
        self.0.resize(words, 0);
        self.0.iter_mut().zip(&others.0).for_each(|(word, other)| *word |= other);
    }

    fn intersects(&self, others: &Self) -> bool {
        self.0.iter().zip(&others.0).any(|(word, other)| word & other != 0)
    }
}

/// Assigns each job to the first wave in which it has no conflict. Jobs flagged in `waits` skip the first
/// wave, which may then be empty.
pub(super) fn assign(foes: &[JobSet], waits: &[bool]) -> Vec<Vec<usize>> {
    let mut waves: Vec<(Vec<usize>, JobSet)> = Vec::new();
    for (job, foes_of_it) in foes.iter().enumerate() {
        let from = usize::from(waits[job]);
        let free = waves.iter().skip(from).position(|(_, members)| !foes_of_it.intersects(members));
        let wave = free.map_or_else(|| waves.len().max(from), |at| at + from);
        while waves.len() <= wave {
            waves.push((Vec::new(), JobSet::default()));
        }
        waves[wave].0.push(job);
        waves[wave].1.insert(job);
    }
    waves.into_iter().map(|(members, _)| members).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn foes(jobs: usize, pairs: &[(usize, usize)]) -> Vec<JobSet> {
        let mut foes = vec![JobSet::default(); jobs];
        for (a, b) in pairs {
            foes[*a].insert(*b);
            foes[*b].insert(*a);
        }
        foes
    }

    #[test]
    fn conflict_free_jobs_go_in_the_first_wave_unless_blocked() {
        let foes = foes(4, &[(0, 1), (1, 2)]);
        assert_eq!(assign(&foes, &[false; 4]), [vec![0, 2, 3], vec![1]]);
        assert_eq!(assign(&foes, &[true, false, false, false]), [vec![1, 3], vec![0, 2]]);
        assert_eq!(assign(&foes, &[true; 4]), [vec![], vec![0, 2, 3], vec![1]]);
    }

    #[test]
    fn conflicts_are_detected_across_bit_set_word_boundaries() {
        let foes = foes(130, &[(63, 64), (0, 129)]);
        assert_eq!(assign(&foes, &[false; 130])[1], [64, 129]);
        assert!(assign(&[], &[]).is_empty());
    }
}
