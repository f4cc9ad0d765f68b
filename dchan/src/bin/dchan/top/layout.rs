//! Chooses the rows that fit on the screen.

use std::ops::Range;

/// Chooses items around the marked one, of which `all` exist and each has `height` lines, for `room` lines. If some are
/// left out, a line remains for their number, which is returned with the direction to most of them.
pub(super) fn window(
    all: usize,
    marked: usize,
    room: usize,
    height: usize,
) -> (Range<usize>, Option<(usize, char)>) {
    if all * height <= room {
        return (0..all, None);
    }
    // One item is shown in any case, even without its last lines.
    let has_more = room > height;
    let shown = ((room - usize::from(has_more)) / height).max(1);
    let start = marked.saturating_sub(shown / 2).min(all - shown);
    let (above, below) = (start, all - start - shown);
    let arrow = if below > 0 { '↓' } else { '↑' };
    (start..start + shown, has_more.then_some((above + below, arrow)))
}

/// Divides lines among tables that need so many each. If there are too few, the largest tables get fewer.
pub(super) fn share(needs: &[usize], room: usize) -> Vec<usize> {
    let mut shares = needs.to_vec();
    while shares.iter().sum::<usize>() > room {
        let Some(largest) = shares.iter_mut().max() else {
            break;
        };
        *largest -= 1;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marked_item_is_always_shown() {
        for all in 0..9 {
            for (room, height, marked) in
                (0..20).flat_map(|room| (1..4).map(move |height| (room, height, all / 2)))
            {
                let (shown, more) = window(all, marked, room, height);
                assert!(shown.contains(&marked) || all == 0, "{all} {room} {height}");
                let lines = shown.len() * height + usize::from(more.is_some());
                assert!(lines <= room.max(height), "{all} {room} {height}");
                assert_eq!(
                    more.map_or(0, |(more, _)| more) + shown.len(),
                    if more.is_some() { all } else { shown.len() }
                );
            }
        }
        assert_eq!(window(5, 0, 5, 2), (0..2, Some((3, '↓'))));
        assert_eq!(window(5, 4, 5, 2), (3..5, Some((3, '↑'))));
    }

    #[test]
    fn large_tables_give_way_to_small_ones() {
        assert_eq!(share(&[50, 4, 9], 20), [8, 4, 8]);
        assert_eq!(share(&[5, 4, 9], 20), [5, 4, 9]);
        assert_eq!(share(&[5, 4], 0), [0, 0]);
        assert_eq!(share(&[], 0), [0; 0]);
    }
}
