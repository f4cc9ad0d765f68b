//! Chooses the rows that fit on the screen.

use std::ops::Range;

/// Chooses the items around the `selected` one that fit into `max_lines`. There are `count` items, and each has
/// `item_height` lines.
///
/// If items are left out and a line can be spared to say so, also returns their number and an arrow. The arrow points down
/// if any of them are below.
pub(super) fn window(
    count: usize,
    selected: usize,
    max_lines: usize,
    item_height: usize,
) -> (Range<usize>, Option<(usize, char)>) {
    if count * item_height <= max_lines {
        return (0..count, None);
    }

    // One item is shown in any case, even without its last lines.
    let has_spare_line = max_lines > item_height;
    let lines_for_items = max_lines - usize::from(has_spare_line);
    let len = (lines_for_items / item_height).max(1);

    // The selected item is in the middle, unless it is near the first or the last item.
    let start = selected.saturating_sub(len / 2).min(count - len);
    let end = start + len;
    if !has_spare_line {
        return (start..end, None);
    }

    let arrow = if end < count { '↓' } else { '↑' };
    (start..end, Some((count - len, arrow)))
}

/// Divides `max_lines` among tables that need so many lines each. If there are too few, the largest tables get fewer.
pub(super) fn share(needs: &[usize], max_lines: usize) -> Vec<usize> {
    let mut shares = needs.to_vec();
    while shares.iter().sum::<usize>() > max_lines {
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
