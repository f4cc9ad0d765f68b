//! Clusters with queues, in tests that look inside their nodes.

mod jobs;
