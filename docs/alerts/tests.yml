# Tests of rules.yml, for `promtool test rules tests.yml`. In each test, one series has the problem. The others look
# similar, and must raise no alert.
rule_files: [rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="dchan",instance="a"}', values: 0x60}
      - {series: 'up{job="dchan",instance="b"}', values: 1x60}
      - {series: 'up{job="other",instance="c"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: dchan}
            exp_annotations:
              summary: "The dchan process at a does not answer."
              description: "Check that it runs, and that it was started with --http. Jobs on its disk wait until it is back."

  - interval: 1m
    input_series:
      - {series: 'dchan_quorum{instance="a"}', values: 0x60}
      - {series: 'dchan_quorum{instance="b"}', values: 1x29 0 1x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a reaches no leader with a quorum."
              description: "Open channels keep working, but no receiver or worker can be opened. Start the founders that are down."

  - interval: 1m
    input_series:
      - {series: 'dchan_founders{instance="a"}', values: 3x60}
      - {series: 'dchan_founders_up{instance="a"}', values: 2x60}
      - {series: 'dchan_leads{instance="a"}', values: 1x60}
      - {series: 'dchan_founders{instance="b"}', values: 3x60}
      - {series: 'dchan_founders_up{instance="b"}', values: 2x60}
      - {series: 'dchan_leads{instance="b"}', values: 0x60}
      - {series: 'dchan_founders{instance="c"}', values: 3x60}
      - {series: 'dchan_founders_up{instance="c"}', values: 3x27 2x2 3x30}
      - {series: 'dchan_leads{instance="c"}', values: 1x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanFounderDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "A founder is missing from the cluster that a leads."
              description: "Another failure may cost the quorum. Run dchan founders to see which one it is, and start or replace it."

  - interval: 1m
    input_series:
      - {series: 'dchan_membership_fault{instance="a"}', values: 1x60}
      - {series: 'dchan_membership_fault{instance="b"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanMembershipFault
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The membership of a has a fault that needs an operator."
              description: "The path /ready and the log of that node name the fault."

  - interval: 1m
    input_series:
      - {series: 'dchan_leader_changes_total{instance="a"}', values: 0+1x60}
      - {series: 'dchan_leader_changes_total{instance="b"}', values: 0x20 6x40}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanLeaderUnstable
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a keeps seeing new leaders."
              description: "Check the network latency, the fsync latency and the CPU load of the founders."

  - interval: 1m
    input_series:
      - {series: 'dchan_link_needed{instance="a",peer="p"}', values: 1x60}
      - {series: 'dchan_link_up{instance="a",peer="p"}', values: 0x60}
      - {series: 'dchan_link_needed{instance="a",peer="idle"}', values: 0x60}
      - {series: 'dchan_link_up{instance="a",peer="idle"}', values: 0x60}
      - {series: 'dchan_link_needed{instance="a",peer="up"}', values: 1x60}
      - {series: 'dchan_link_up{instance="a",peer="up"}', values: 1x60}
      - {series: 'dchan_link_suspect{instance="a",peer="up"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanPeerUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: p}
            exp_annotations:
              summary: "a needs the peer p, and cannot reach it."
              description: "Look up its address in dchan_peer_info, and the cause in dchan_dials_failed_total."

  - interval: 1m
    input_series:
      - {series: 'dchan_certificate_remaining_seconds{instance="a",certificate="node"}', values: 1728000x60}
      - {series: 'dchan_certificate_renewal_due{instance="a",certificate="node"}', values: 1x60}
      - {series: 'dchan_certificate_remaining_seconds{instance="a",certificate="authority"}', values: 864000x60}
      - {series: 'dchan_certificate_renewal_due{instance="a",certificate="authority"}', values: 1x60}
      - {series: 'dchan_certificate_remaining_seconds{instance="short-lived",certificate="node"}', values: 28800x60}
      - {series: 'dchan_certificate_renewal_due{instance="short-lived",certificate="node"}', values: 0x60}
      - {series: 'dchan_certificate_remaining_seconds{instance="renewed",certificate="node"}', values: 1728000x20 31536000x40}
      - {series: 'dchan_certificate_renewal_due{instance="renewed",certificate="node"}', values: 1x20 0x40}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, certificate: node}
            exp_annotations:
              summary: "The node certificate of a has 20d 0h 0m 0s left."
              description: "Once it has expired, the node can make no new connection. See Rotate certificates in the runbooks."
          - exp_labels: {severity: warning, instance: a, certificate: authority}
            exp_annotations:
              summary: "The authority certificate of a has 10d 0h 0m 0s left."
              description: "Once it has expired, the node can make no new connection. See Rotate certificates in the runbooks."

  - interval: 1m
    input_series:
      - {series: 'dchan_pushes_failed_total{instance="a",namespace="mails"}', values: 0+1x60}
      - {series: 'dchan_pushes_failed_total{instance="b",namespace="mails"}', values: 5x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanPushesFailing
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, namespace: mails}
            exp_annotations:
              summary: "The queue mails on a cannot store jobs."
              description: "It is at its bound, the founders lack memory, or a disk is full or has failed. dchan top names the cause."

  - interval: 1m
    input_series:
      - {series: 'dchan_replica_has_leader{instance="a"}', values: 0x60}
      - {series: 'dchan_replica_has_leader{instance="b"}', values: 1x29 0 1x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanQueuesNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a knows no leader of the replicated queues."
              description: "Pushes fail, no job begins, and the metrics of these jobs are absent. Start the founders that are down."

  - interval: 1m
    input_series:
      - {series: 'dchan_replicas{instance="a",state="missing"}', values: 1x60}
      - {series: 'dchan_replicas{instance="a",state="in_step"}', values: 2x60}
      - {series: 'dchan_replicas{instance="b",state="missing"}', values: 0x28 1x2 0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanQueueCopyMissing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, state: missing}
            exp_annotations:
              summary: "A founder lacks its copy of the replicated queues that a leads."
              description: "Another failure may stop the queues. Run dchan founders to see which one it is, and why."

  - interval: 1m
    input_series:
      - {series: 'dchan_replica_fault{instance="a"}', values: 1x60}
      - {series: 'dchan_replica_fault{instance="b"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanQueueCopyFaulty
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The copy of the replicated queues on a has a fault that needs an operator."
              description: "The log of that node and dchan top name the fault."

  - interval: 1m
    input_series:
      - {series: 'dchan_replica_slow_disk{instance="a"}', values: 1x60}
      - {series: 'dchan_replica_slow_disk{instance="b"}', values: 0x25 1 0x35}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "The disk under the replicated queues on a is slow."
              description: "Check that disk. Pushes and jobs slow down once a majority of the founders is slow."

  - interval: 1m
    input_series:
      - {series: 'dchan_replicas_full{instance="a"}', values: 1x60}
      - {series: 'dchan_replicas_full{instance="b"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanQueuesFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The replicated queues that a leads refuse pushes for lack of disk space."
              description: "Workers go on, and make room. dchan top names the founders whose disks are too full."

  - interval: 1m
    input_series:
      - {series: 'dchan_replicas_used_bytes{instance="a",resource="memory"}', values: 600x60}
      - {series: 'dchan_replicas_capacity_bytes{instance="a",resource="memory"}', values: 1000x60}
      - {series: 'dchan_replicas_used_bytes{instance="a",resource="disk"}', values: 600x60}
      - {series: 'dchan_replicas_capacity_bytes{instance="a",resource="disk"}', values: 2000x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanRoomShort
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, resource: memory}
            exp_annotations:
              summary: "The queues that a leads take more than half of the memory that they may."
              description: "From seven eighths on, the large queues refuse pushes. dchan top names them."

  - interval: 1m
    input_series:
      - {series: 'dchan_oldest_waiting_job_seconds{instance="a",namespace="prod",exported_namespace="mails"}', values: 0+60x60}
      - {series: 'dchan_paused_queues{instance="a",namespace="prod",exported_namespace="mails"}', values: 0x60}
      - {series: 'dchan_oldest_waiting_job_seconds{instance="a",namespace="paused"}', values: 0+60x60}
      - {series: 'dchan_paused_queues{instance="a",namespace="paused"}', values: 1x60}
      - {series: 'dchan_oldest_waiting_job_seconds{instance="a",namespace="busy"}', values: 30x60}
      - {series: 'dchan_paused_queues{instance="a",namespace="busy"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanJobsWaiting
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, namespace: prod, exported_namespace: mails}
            exp_annotations:
              summary: "Jobs of the queue mails on a have waited for more than 10 minutes."
              description: "The queue has no worker, or too few. Run dchan top for details."

  - interval: 1m
    input_series:
      - {series: 'dchan_failed_jobs{instance="a",namespace="mails"}', values: 2x60}
      - {series: 'dchan_failed_jobs{instance="b",namespace="mails"}', values: 2x10 0x50}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanJobsFailed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, namespace: mails}
            exp_annotations:
              summary: "The queue mails on a has jobs that failed permanently."
              description: "List them with dchan jobs NAME --state failed, and then retry or discard them."

  - interval: 1m
    input_series:
      - {series: 'dchan_worker_attempts_failed_total{instance="a",namespace="mails"}', values: 0+5x60}
      - {series: 'dchan_worker_jobs_done_total{instance="a",namespace="mails"}', values: 0+1x60}
      - {series: 'dchan_worker_attempts_failed_total{instance="b",namespace="mails"}', values: 0x21 1x39}
      - {series: 'dchan_worker_jobs_done_total{instance="b",namespace="mails"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanAttemptsFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, namespace: mails}
            exp_annotations:
              summary: "A worker of mails on a fails most of its attempts."
              description: "The log of that worker and dchan top show the reasons."

  - interval: 1m
    input_series:
      - {series: 'dchan_server_calls_failed_total{instance="a",call="price"}', values: 0+10x60}
      - {series: 'dchan_server_call_seconds_count{instance="a",call="price"}', values: 0+100x60}
      - {series: 'dchan_server_calls_failed_total{instance="b",call="price"}', values: 0+1x60}
      - {series: 'dchan_server_call_seconds_count{instance="b",call="price"}', values: 0+100x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanCallsFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, call: price}
            exp_annotations:
              summary: "The server of price on a leaves calls unanswered."
              description: "Its handler panics, takes longer than its callers wait, or fails its streams."

  - interval: 1m
    input_series:
      - {series: 'dchan_sends_waiting{instance="a",namespace="orders"}', values: 1x60}
      - {series: 'dchan_sends_waiting{instance="b",namespace="orders"}', values: 1x60}
      - {series: 'dchan_sends_waiting{instance="c",namespace="orders"}', values: 0x60}
      - {series: 'dchan_homeless_messages{instance="a",namespace="orders"}', values: 0x60}
      - {series: 'dchan_homeless_messages{instance="b",namespace="orders"}', values: 0x60}
      - {series: 'dchan_homeless_messages{instance="c",namespace="orders"}', values: 0x60}
      - {series: 'dchan_receivers{instance="a",namespace="orders"}', values: 0x60}
      - {series: 'dchan_receivers{instance="b",namespace="orders"}', values: 1x60}
      - {series: 'dchan_receivers{instance="c",namespace="orders"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanNoReceiver
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, namespace: orders}
            exp_annotations:
              summary: "a has messages for orders, which has no receiver."
              description: "Start a receiver, a worker or a server, or compare the name with the output of dchan list."

  - interval: 1m
    input_series:
      - {series: 'dchan_node_dropped_messages_total{instance="a",reason="decode"}', values: 0x25 1x35}
      - {series: 'dchan_node_dropped_messages_total{instance="a",reason="left"}', values: 0+1x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanMessagesDropped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: decode}
            exp_annotations:
              summary: "a has dropped messages, for the reason decode."
              description: "dchan_dropped_messages_total shows the channel."

  - interval: 1m
    input_series:
      - {series: 'dchan_node_unknown_messages_total{instance="a"}', values: 0x25 7x35}
      - {series: 'dchan_node_unknown_messages_total{instance="b"}', values: 7x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanMessagesUnknown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Messages of a may be lost, because their receiver was lost."
              description: "dchan_unknown_messages_total shows the channel. At-least-once delivery sends such messages again."

  - interval: 1m
    input_series:
      - {series: 'dchan_undecodable_messages_total{instance="a",namespace="orders"}', values: 0+1x60}
      - {series: 'dchan_undecodable_messages_total{instance="b",namespace="orders"}', values: 0x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanMessagesUndecodable
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, namespace: orders}
            exp_annotations:
              summary: "a cannot decode messages of orders."
              description: "Sender and receiver have incompatible types. The log of the receiver describes the mismatch."

  - interval: 1m
    input_series:
      - {series: 'dchan_outbox_fault{instance="a",outbox="down"}', values: 1x60}
      - {series: 'dchan_outbox_fault{instance="a",outbox="late"}', values: 0x60}
      - {series: 'dchan_outbox_oldest_row_seconds{instance="a",outbox="late"}', values: 0+60x60}
      - {series: 'dchan_outbox_fault{instance="a",outbox="well"}', values: 1x60}
      - {series: 'dchan_outbox_oldest_row_seconds{instance="a",outbox="well"}', values: 90x60}
      - {series: 'dchan_outbox_fault{instance="b",outbox="well"}', values: 0x60}
      - {series: 'dchan_outbox_failed_rows{instance="b",outbox="well"}', values: 2x60}
    alert_rule_test:
      - eval_time: 30m
        alertname: DchanOutboxStalled
        exp_alerts:
          - exp_labels: {severity: critical, outbox: down}
            exp_annotations:
              summary: "Rows of the outbox down do not reach their queues."
              description: "dchan top names the cause. The rows stay in the table."
          - exp_labels: {severity: critical, outbox: late}
            exp_annotations:
              summary: "Rows of the outbox late do not reach their queues."
              description: "dchan top names the cause. The rows stay in the table."
      - eval_time: 30m
        alertname: DchanOutboxErrors
        exp_alerts:
          - exp_labels: {severity: warning, outbox: well}
            exp_annotations:
              summary: "The outbox well has rows that cannot be pushed."
              description: "Their column error says why. Correct them and set it to NULL, or delete them."
