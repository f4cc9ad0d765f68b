//! A cron expression ticks when its author expects it to, or is refused.

use std::time::{Duration, UNIX_EPOCH};

use dchan::Cron;

#[test]
fn an_expression_that_would_be_misread_is_refused_with_the_remedy() {
    for (expression, remedy) in
        [("0 0 */2 * MON", "+MON"), ("*/90 * * * *", "dchan::every"), ("0 0 9 ? * 2", "`MON`")]
    {
        let error = Cron::new(expression).expect_err(expression).to_string();
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn a_time_that_is_left_out_before_midnight_ticks_after_the_gap() {
    // On 27 March 2027, the clocks in Nuuk go from Saturday 23:00 to Sunday 0:00.
    let change = UNIX_EPOCH + Duration::from_secs(1_806_195_600);
    let cron = Cron::new("30 23 * * SAT").unwrap().zone("America/Nuuk").unwrap();
    assert_eq!(cron.next_after(change - Duration::from_hours(1)), Some(change));
}
