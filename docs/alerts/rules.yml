# Prometheus alert rules for dchan. ../metrics.md describes the metrics, and tests.yml tests these rules.
#
# No expression names the label `namespace`, because Prometheus renames it to `exported_namespace` in Kubernetes.
groups:
  - name: dchan-cluster
    rules:
      - alert: DchanDown
        expr: up{job=~".*dchan.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The dchan process at {{ $labels.instance }} does not answer."
          description: "Check that it runs, and that it was started with --http. Jobs on its disk wait until it is back."

      - alert: DchanNoQuorum
        expr: dchan_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no leader with a quorum."
          description: "Open channels keep working, but no receiver or worker can be opened. Start the founders that are down."

      # Only the leader is asked, so that a cluster raises this alert once.
      - alert: DchanFounderDown
        expr: dchan_founders_up < dchan_founders and dchan_leads == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A founder is missing from the cluster that {{ $labels.instance }} leads."
          description: "Another failure may cost the quorum. Run dchan founders to see which one it is, and start or replace it."

      - alert: DchanMembershipFault
        expr: dchan_membership_fault == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The membership of {{ $labels.instance }} has a fault that needs an operator."
          description: "The path /ready and the log of that node name the fault."

      # A rolling restart of three founders causes up to six changes.
      - alert: DchanLeaderUnstable
        expr: increase(dchan_leader_changes_total[15m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps seeing new leaders."
          description: "Check the network latency, the fsync latency and the CPU load of the founders."

      # Nodes connect on demand, so a peer that is down and not needed is merely idle.
      - alert: DchanPeerUnreachable
        expr: dchan_link_needed == 1 and (dchan_link_up == 0 or dchan_link_suspect == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs the peer {{ $labels.peer }}, and cannot reach it."
          description: "Look up its address in dchan_peer_info, and the cause in dchan_dials_failed_total."

      # A short-lived certificate that is renewed in time never becomes due.
      - alert: DchanCertificateExpires
        expr: dchan_certificate_remaining_seconds and dchan_certificate_renewal_due == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left."
          description: "Once it has expired, the node can make no new connection. See Rotate certificates in the runbooks."

  - name: dchan-queues
    rules:
      - alert: DchanPushesFailing
        expr: increase(dchan_pushes_failed_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The queue {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} cannot store jobs."
          description: "It is at its bound, the founders lack memory, or a disk is full or has failed. dchan top names the cause."

      # Each node with a copy raises this alert, as there is no leader that could.
      - alert: DchanQueuesNoLeader
        expr: dchan_replica_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader of the replicated queues."
          description: "Pushes fail, no job begins, and the metrics of these jobs are absent. Start the founders that are down."

      - alert: DchanQueueCopyMissing
        expr: dchan_replicas{state="missing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A founder lacks its copy of the replicated queues that {{ $labels.instance }} leads."
          description: "Another failure may stop the queues. Run dchan founders to see which one it is, and why."

      - alert: DchanQueueCopyFaulty
        expr: dchan_replica_fault == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The copy of the replicated queues on {{ $labels.instance }} has a fault that needs an operator."
          description: "The log of that node and dchan top name the fault."

      - alert: DchanSlowDisk
        expr: avg_over_time(dchan_replica_slow_disk[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk under the replicated queues on {{ $labels.instance }} is slow."
          description: "Check that disk. Pushes and jobs slow down once a majority of the founders is slow."

      - alert: DchanQueuesFull
        expr: dchan_replicas_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The replicated queues that {{ $labels.instance }} leads refuse pushes for lack of disk space."
          description: "Workers go on, and make room. dchan top names the founders whose disks are too full."

      - alert: DchanRoomShort
        expr: dchan_replicas_used_bytes / dchan_replicas_capacity_bytes > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The queues that {{ $labels.instance }} leads take more than half of the {{ $labels.resource }} that they may."
          description: "From seven eighths on, the large queues refuse pushes. dchan top names them."

      - alert: DchanJobsWaiting
        expr: dchan_oldest_waiting_job_seconds > 600 and dchan_paused_queues == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of the queue {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} have waited for more than 10 minutes."
          description: "The queue has no worker, or too few. Run dchan top for details."

      - alert: DchanJobsFailed
        expr: dchan_failed_jobs > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} has jobs that failed permanently."
          description: "List them with dchan jobs NAME --state failed, and then retry or discard them."

      # The condition must outlast its range, so that a single failure at an idle worker raises no alert.
      - alert: DchanAttemptsFailing
        expr: rate(dchan_worker_attempts_failed_total[10m]) > rate(dchan_worker_jobs_done_total[10m])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A worker of {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} fails most of its attempts."
          description: "The log of that worker and dchan top show the reasons."

  - name: dchan-messages
    rules:
      - alert: DchanCallsFailing
        expr: rate(dchan_server_calls_failed_total[5m]) > 0.05 * rate(dchan_server_call_seconds_count[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The server of {{ $labels.call }} on {{ $labels.instance }} leaves calls unanswered."
          description: "Its handler panics, takes longer than its callers wait, or fails its streams."

      - alert: DchanNoReceiver
        expr: dchan_sends_waiting + dchan_homeless_messages > 0 and dchan_receivers == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has messages for {{ or $labels.exported_namespace $labels.namespace }}, which has no receiver."
          description: "Start a receiver, a worker or a server, or compare the name with the output of dchan list."

      # A subscriber that leaves is no fault.
      - alert: DchanMessagesDropped
        expr: increase(dchan_node_dropped_messages_total{reason!="left"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped messages, for the reason {{ $labels.reason }}."
          description: "dchan_dropped_messages_total shows the channel."

      - alert: DchanMessagesUnknown
        expr: increase(dchan_node_unknown_messages_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.instance }} may be lost, because their receiver was lost."
          description: "dchan_unknown_messages_total shows the channel. At-least-once delivery sends such messages again."

      - alert: DchanMessagesUndecodable
        expr: increase(dchan_undecodable_messages_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot decode messages of {{ or $labels.exported_namespace $labels.namespace }}."
          description: "Sender and receiver have incompatible types. The log of the receiver describes the mismatch."

  - name: dchan-outboxes
    rules:
      - alert: DchanOutboxStalled
        expr: min by (outbox) (dchan_outbox_fault) == 1 or max by (outbox) (dchan_outbox_oldest_row_seconds and dchan_outbox_fault == 0) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Rows of the outbox {{ $labels.outbox }} do not reach their queues."
          description: "dchan top names the cause. The rows stay in the table."

      - alert: DchanOutboxErrors
        expr: max by (outbox) (dchan_outbox_failed_rows) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The outbox {{ $labels.outbox }} has rows that cannot be pushed."
          description: "Their column error says why. Correct them and set it to NULL, or delete them."
