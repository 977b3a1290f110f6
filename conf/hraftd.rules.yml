# A starting set of alerts; a node's /metrics explains each metric. The job name matches
# prometheus.yml. The thresholds suit a cluster on one site, with disks that sync in a few
# milliseconds: watch your own metrics for a week, then adjust them.
#
# A node that does not answer reports no metrics, only up == 0.

groups:
  - name: hraftd
    rules:
      - alert: HraftdNodeDown
        expr: up{job="hraftd"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: HraftdRestarts
        # A node may respond between two restarts, so the alert above would not fire.
        expr: changes(process_start_time_seconds{job="hraftd"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} ends again and again; its log says why"

      - alert: HraftdNotCollected
        expr: absent(up{job="hraftd"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus knows no node of hraftd, and no other alert here can fire

      - alert: HraftdNoLeader
        # The second half covers a cluster in which no node responds.
        expr: |
          (
            max by (job) (hraftd_role{role="leader"})
              or 0 * max by (job) (up{job="hraftd"})
          ) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No node leads, and nothing can be written
          description: More than half of the voters have to run and to reach each other.

      - alert: HraftdSecondCluster
        expr: hraftd_other_clusters > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} finds another cluster where it expects its own"
          description: |
            Clients may be writing to both clusters. hraftd status lists their addresses, and
            says what to do.

      - alert: HraftdKnowsNoLeader
        expr: hraftd_has_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader; it may be cut off"

      - alert: HraftdMemberGone
        # As seen by the leader. A majority is two of three nodes, or three of five.
        expr: |
          hraftd_peer_linked == 0
            and on (instance) hraftd_role{role="leader"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} does not answer the leader"

      - alert: HraftdToleratesNoFailure
        # Fewer than three voters can never tolerate a failure.
        expr: |
          hraftd_failures_tolerated == 0
            and on (instance) hraftd_members{suffrage="voter"} > 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: One more failure, and nothing can be written
          description: |
            GET /nodes at {{ $labels.instance }} says who does not answer. Start that node
            again, or let a new one join.

      - alert: HraftdLeaderChanges
        # A rolling restart may change the leader once for each node.
        expr: |
          increase(hraftd_leader_changes_total[15m]) > 3
            unless on (job) changes(process_start_time_seconds{job="hraftd"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees one leader after the other"
          description: The network, a disk, or a processor is slower than half a second.

      - alert: HraftdMemberLags
        # An entry may hold a thousand writes, so a member can lag by only a few.
        expr: |
          hraftd_peer_lag_entries > 10000
            or (hraftd_peer_lag_seconds > 5 and hraftd_peer_linked == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is far behind the leader"

      - alert: HraftdSlowDisk
        expr: |
          histogram_quantile(
            0.99,
            sum by (instance, le) (rate(hraftd_sync_duration_seconds_bucket[5m]))
          ) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value }} s to sync"

      - alert: HraftdDiskHangs
        expr: hraftd_sync_under_way_seconds > 5
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not answered for {{ $value }} s"

      - alert: HraftdSlowLink
        expr: max by (instance, member) (hraftd_slow_seconds{part="link"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.instance }} to {{ $labels.member }} is slow or blocked"
          description: hraftd status says whether to check bandwidth, the MTU or a firewall.

      - alert: HraftdLeaderGaveUp
        expr: increase(hraftd_leaderships_given_up_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stopped leading because of its disk, links or data"

      - alert: HraftdStaleNode
        expr: hraftd_staleness_seconds > 30 and on (instance) hraftd_has_leader == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The data at {{ $labels.instance }} is {{ $value }} s old"

      - alert: HraftdDiskFills
        # From node_exporter on the nodes' machines. Select the file system that holds
        # the data. In Kubernetes, use kubelet_volume_stats_available_bytes. Both jobs must
        # call a machine by the same name or address, or this alert never fires.
        expr: |
          label_replace(
            node_filesystem_avail_bytes{mountpoint=~"/|/var|/var/lib|/var/lib/hraftd"}
              / node_filesystem_size_bytes < 0.1,
            "machine", "$1", "instance", "(.+?)(:[0-9]+)?"
          )
          and on (machine)
          label_replace(up{job="hraftd"}, "machine", "$1", "instance", "(.+?)(:[0-9]+)?")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.mountpoint }} of {{ $labels.instance }} is nearly full"
          description: A node ends when it cannot write.

      - alert: HraftdLogIsNotShortened
        # Under heavy load, the next snapshot may be due as soon as one is finished.
        expr: hraftd_snapshot_due > 0 unless changes(hraftd_snapshot_index[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has taken no snapshot for a long time"
          description: If its log says that the snapshot does not fit, enlarge the disk.

      - alert: HraftdWritesWait
        expr: hraftd_proposals_pending > 5000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} writes wait at {{ $labels.instance }}; at 10,000 it declines"

      - alert: HraftdOverloaded
        expr: rate(hraftd_requests_shed_total[2m]) > 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded, and sheds requests"
          description: Find the clients that send the most, and limit their concurrency.

      - alert: HraftdResponsesWait
        expr: hraftd_output_waiting > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Large responses wait at {{ $labels.instance }}; clients read too slowly"

      - alert: HraftdRequestsFail
        # The next alert covers status 500, and 501 is an unsupported feature of etcd.
        expr: |
          sum by (instance) (rate(hraftd_http_requests_total{status=~"503|504", route!~"/readyz.*"}[5m]))
            / sum by (instance) (rate(hraftd_http_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than a twentieth of the requests at {{ $labels.instance }} fail"

      - alert: HraftdFaults
        # A series may begin with a fault, which increase() does not count.
        # As in etcd, locks and elections also use this status for ordinary errors.
        expr: |
          increase(hraftd_http_requests_total{status="500", route!~"/v3/(lock|election)/.*"}[15m]) > 0
            or hraftd_http_requests_total{status="500", route!~"/v3/(lock|election)/.*"} > 0
              unless hraftd_http_requests_total{status="500", route!~"/v3/(lock|election)/.*"} offset 15m
        labels: {severity: warning}
        annotations:
          summary: "A fault in hraftd at {{ $labels.instance }}; its log has a traceback"

      - alert: HraftdQuotaNearlyFull
        expr: hraftd_data_bytes / hraftd_quota_bytes >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"

      - alert: HraftdQuotaFull
        expr: hraftd_quota_full > 0
        labels: {severity: critical}
        annotations:
          summary: "The quota of {{ $labels.instance }} is full; new keys are refused"
          description: Delete keys, or restart the nodes with a larger --quota.

      - alert: HraftdDiskFull
        expr: hraftd_disk_full > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: Enlarge the disk, or delete as much data as hraftd status says.

      - alert: HraftdReplicaOutvoted
        expr: hraftd_outvoted > 0
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} differs from the majority's"
          description: Do what hraftd status says. After a restore, this node may have the newest data.

      - alert: HraftdReplicasDisputed
        expr: hraftd_replicas_disputed > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that replicas differ, without a majority"
          description: Nodes refuse requests until you choose a copy. hraftd status says what to do.

      - alert: HraftdFilesRunOut
        # Watchers are refused from 65% of the descriptors, or from 50,000 connections.
        expr: >-
          process_open_fds{job="hraftd"} / process_max_fds{job="hraftd"} > 0.6
          or (hraftd_http_connections > 45000 and hraftd_watchers > 45000)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is about to refuse watchers or run out of file descriptors"

      - alert: HraftdCertificateExpires
        expr: hraftd_certificate_expires_seconds < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 30 days"

      - alert: HraftdCredentialsDiffer
        expr: max by (job) (hraftd_credentials_checksum) != min by (job) (hraftd_credentials_checksum)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The nodes have different users or admin passwords; see hraftd status

      - alert: HraftdSecurityOutdated
        expr: hraftd_security_outdated > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use new users or certificates; see hraftd status"
