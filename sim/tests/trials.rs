//! Runs the trials of many seeds, without the main runs that they normally follow.

#[test]
fn damaged_and_interrupted_members_serve_correct_data_or_refuse() {
    for seed in 0..200 {
        assert_eq!(quorate_sim::trials::run_alone(seed), Ok(()), "seed {seed}");
    }
}
