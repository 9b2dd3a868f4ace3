Measured on 2026-12-25 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.7; Kafka 4.4.0; 2 cores.

Where kiel is slower
~~~~~~~~~~~~~~~~~~~~

===========================================  =======  =======  ===================
\                                               kiel     best               client
===========================================  =======  =======  ===================
batches of 1, keys and headers: records/s    537,807  644,851      confluent-kafka
batches of 1, lz4: records/s                 378,301  413,255      confluent-kafka
batches of 10, keys and headers: records/s   615,563  673,580      confluent-kafka
produce(), 1,000 in flight: CPU µs              4.82     2.67      confluent-kafka
20 ms link, producing 500 records/s: CPU µs   254.11   116.57             aiokafka
transactions of 1: CPU µs                    1402.77   366.13      confluent-kafka
transactions of 100: records/s                28,150   28,683      confluent-kafka
transactions of 100: CPU µs                    14.06     4.92      confluent-kafka
importing the clients: import ms                  86        6      confluent-kafka
sequential produce: p50 ms                      0.33     0.13      confluent-kafka
sequential produce: CPU µs                    219.66    54.95      confluent-kafka
end-to-end at 200 records/s: p50 ms             0.76     0.75  confluent-kafka-aio
end-to-end at 200 records/s: CPU µs           818.01   742.47  confluent-kafka-aio
idle group member: CPU ms/s                     2.97     1.31  confluent-kafka-aio
100 ms handlers: records/s                     9,108    9,992      confluent-kafka
no-op handlers: records/s                     57,168   72,704      confluent-kafka
no-op handlers: CPU µs                         17.48    14.21      confluent-kafka
with a web server: loop lag p50                  0.5      0.2             aiokafka
===========================================  =======  =======  ===================

Throughput (records per second)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =========  =========  ===============  =======================  ========  ============
\                                            kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =========  =========  ===============  =======================  ========  ============
raw values, 6 partitions                4,603,687    583,572        1,182,384                  146,147   461,310       107,159
Record objects, 6 partitions            3,869,712                   1,110,544                            502,893
raw values, 1 partition                 5,180,846                   1,465,871                            461,627
raw values in a group, 6 partitions     7,996,459                   1,401,810                            488,655
raw values of 1 KiB                     1,009,605    280,066          857,195                            231,004        82,620
raw values, batches of 16 KiB           6,870,151                   1,579,633                            497,739
raw values of 1 KiB, batches of 16 KiB  1,001,518                     262,646                            213,646
batches of 1                            4,290,040     44,698        1,303,869                            351,028        64,601
batches of 1, keys and headers            537,807                     644,851                            260,426
batches of 1, lz4                         378,301                     413,255                            119,731
batches of 1, a transaction each        2,608,520                     803,011                            155,681
batches of 10                           6,541,921                   1,521,910                            455,109
batches of 10, keys and headers           615,563                     673,580                            294,673
batches of 10, lz4                      2,238,187                   1,072,609                            382,106
batches of 10, a transaction each       5,824,063                   1,398,929                            375,961
json.loads of each value                  194,682                     188,227                            133,391
orjson.loads of each value                975,172                     675,724                            321,211
usual JSON path, consuming                596,293                     193,263                            138,545
raw values, gzip                        2,976,153                     588,727                            476,999
raw values, snappy                      4,617,061                   1,422,813                            515,104
raw values, lz4                         5,427,372                     974,444                            530,302
raw values, zstd                        3,751,340                     928,115                            512,903
TLS, consuming                          3,595,888                   1,044,412                            461,119
20 ms link, consuming 6 partitions      1,340,970                   1,289,518                            404,279
20 ms link, consuming 1 partition         382,648                     378,240                            232,938
producing in bulk                       1,577,924    455,944        1,034,685                             97,821        27,720
produce(), 1,000 in flight                202,970                     154,518                             95,102
usual JSON path, producing                239,368                     201,238                             68,649
TLS, producing                          1,499,323                     776,634                             92,982
20 ms link, producing 1 kB values         105,608                      41,646                             37,438
transactions of 1                             267                         217                                 48
transactions of 100                        28,150                      28,683                              6,169
transactions of 10,000                    889,470                     470,477                            107,433
with a web server                       5,575,867    548,451                                             463,561
======================================  =========  =========  ===============  =======================  ========  ============

CPU time per record (µs)
~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =======  =========  ===============  =======================  ========  ============
\                                          kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =======  =========  ===============  =======================  ========  ============
raw values, 6 partitions                   0.14       1.70             1.10                     0.82      2.15          9.33
Record objects, 6 partitions               0.26                        1.31                               1.97
raw values, 1 partition                    0.16                        1.01                               2.09
raw values in a group, 6 partitions        0.12                        1.00                               2.03
raw values of 1 KiB                        0.72       3.31             1.68                               4.15         12.00
raw values, batches of 16 KiB              0.14                        0.96                               2.00
raw values of 1 KiB, batches of 16 KiB     0.80                        1.38                               4.32
batches of 1                               0.22      22.29             1.26                               2.79         15.41
batches of 1, keys and headers             1.84                        1.90                               3.75
batches of 1, lz4                          2.63                        3.73                               8.28
batches of 1, a transaction each           0.34                        1.67                               6.18
batches of 10                              0.14                        0.94                               2.15
batches of 10, keys and headers            1.60                        1.78                               3.31
batches of 10, lz4                         0.44                        1.36                               2.60
batches of 10, a transaction each          0.17                        1.05                               2.61
json.loads of each value                   5.13                        5.64                               7.26
orjson.loads of each value                 1.02                        1.76                               3.10
usual JSON path, consuming                 1.65                        5.57                               7.17
raw values, gzip                           0.34                        2.31                               2.09
raw values, snappy                         0.21                        1.06                               1.94
raw values, lz4                            0.18                        1.47                               1.88
raw values, zstd                           0.22                        1.75                               1.95
TLS, consuming                             0.26                        1.15                               2.10
20 ms link, consuming 6 partitions         0.18                        0.95                               2.02
20 ms link, consuming 1 partition          0.19                        0.74                               2.01
producing in bulk                          0.59       2.07             1.21                              10.01         37.64
produce(), 1,000 in flight                 4.82                        2.67                              10.16
usual JSON path, producing                 4.00                        5.04                              14.34
TLS, producing                             0.64                        1.36                               9.88
20 ms link, producing 1 kB values          2.07                       25.58                              11.69
transactions of 1                       1402.77                      366.13                            1413.08
transactions of 100                       14.06                        4.92                              21.82
transactions of 10,000                     0.72                        1.51                               9.06
with a web server                          0.16       1.81                                                2.15
======================================  =======  =========  ===============  =======================  ========  ============

Startup time and peak memory
~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  ==========  ================  ===========
raw values, 6 partitions  import, ms  first record, ms  memory, MiB
========================  ==========  ================  ===========
kiel                              90               148           37
kiel-pure                        106               185           54
confluent-kafka                    7               560           88
aiokafka                         102               169           50
kafka-python                     157               458           65
confluent-kafka-untuned            7               562           79
========================  ==========  ================  ===========

Single-record latency and CPU time
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

===========================================  ======  ===============  ========  ============  ===================  =======
\                                              kiel  confluent-kafka  aiokafka  kafka-python  confluent-kafka-aio    floor
===========================================  ======  ===============  ========  ============  ===================  =======
sequential produce: p50 ms                     0.33             0.13      0.35          0.74                          0.12
sequential produce: CPU µs                   219.66            54.95    269.83        687.45                         86.26
100 concurrent senders: records/s            94,708                     65,780                             10,467  207,140
100 concurrent senders: CPU µs                 8.90                      13.70                              77.70     3.81
end-to-end at 200 records/s: p50 ms            0.76                       0.94                               0.75     0.50
end-to-end at 200 records/s: CPU µs          818.01                    1017.80                             742.47   217.96
idle group member: CPU ms/s                    2.97                       3.22                               1.31
20 ms link, producing 500 records/s: p50 ms   24.23            31.37     31.30
===========================================  ======  ===============  ========  ============  ===================  =======

Concurrent processing
~~~~~~~~~~~~~~~~~~~~~

=====================================  =====  ===============  =========
\                                       kiel  confluent-kafka  bare-loop
=====================================  =====  ===============  =========
100 ms handlers: records/s             9,108            9,992      9,095
100 ms handlers, Zipf keys: records/s  1,405                       9,549
no-op handlers: CPU µs                 17.48            14.21      10.11
no-op handlers, Zipf keys: CPU µs      19.00                        9.60
=====================================  =====  ===============  =========

Event-loop lag and HTTP latency while consuming (ms)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

=================  =======  =====  =====  ========  =====  =====
with a web server  lag p50    p99    max  HTTP p50    p99    max
=================  =======  =====  =====  ========  =====  =====
kiel                   0.5    1.9   13.5       1.7    4.0   12.0
kiel-pure              1.6    3.4    4.2       6.3   10.2   10.2
aiokafka               0.2  106.1  106.1       3.2  106.3  106.3
=================  =======  =====  =====  ========  =====  =====

Scaling with partitions, topics and batch size
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  =========  =============
\                         records/s  CPU µs/record
========================  =========  =============
web server, batches of 1  3,996,669           0.23
partitions: 1             5,689,105           0.14
partitions: 10            7,673,636           0.12
partitions: 100           6,499,760           0.12
partitions: 1000          2,526,265           0.20
topics: 1                 3,947,521           0.24
topics: 10                2,895,255           0.30
topics: 100               3,021,226           0.30
batches of 100            6,082,919           0.12
batches of 1000           6,647,745           0.12
batches of 10000          6,865,707           0.13
========================  =========  =============

Goals
~~~~~

==================================================  ==========================================  ========  =======
\                                                                                         goal  measured   result
==================================================  ==========================================  ========  =======
end-to-end at 200 records/s, p50 latency                    at most 0.7 times that of aiokafka      0.81  NOT MET
end-to-end at 200 records/s, CPU time per record            at most 0.7 times that of aiokafka      0.80  NOT MET
idle group member, CPU time per second                      at most 0.5 times that of aiokafka      0.92  NOT MET
sequential produce, p50 latency                             at most 0.7 times that of aiokafka      0.94  NOT MET
100 concurrent senders, throughput                         at least 2.5 times that of aiokafka      1.44  NOT MET
end-to-end at 200 records/s, CPU time per record                 at most 2 times that of floor      3.75  NOT MET
sequential produce, CPU time per record                          at most 2 times that of floor      2.55  NOT MET
raw values, 1 partition, throughput                    at least 1 times the best of the others      3.53      met
raw values, batches of 16 KiB, throughput              at least 1 times the best of the others      4.35      met
raw values of 1 KiB, batches of 16 KiB, throughput     at least 1 times the best of the others      3.81      met
json.loads of each value, throughput                   at least 1 times the best of the others      1.03      met
producing in bulk, throughput                          at least 1 times the best of the others      1.53      met
raw values, 6 partitions, throughput                  at least 4 times that of confluent-kafka      3.89  NOT MET
raw values of 1 KiB, throughput                     at least 1.5 times that of confluent-kafka      1.18  NOT MET
batches of 1, throughput                              at least 2 times that of confluent-kafka      3.29      met
20 ms link, producing 1 kB values, throughput         at least 2 times that of confluent-kafka      2.54      met
20 ms link, producing 500 records/s, p50 latency     at most 0.8 times that of confluent-kafka      0.77      met
usual JSON path, consuming, throughput                 at least 1 times the best of the others      3.09      met
TLS, consuming, throughput                             at least 1 times the best of the others      3.44      met
20 ms link, consuming 6 partitions, throughput         at least 1 times the best of the others      1.04      met
20 ms link, consuming 1 partition, throughput          at least 1 times the best of the others      1.01      met
usual JSON path, producing, throughput                 at least 1 times the best of the others      1.19      met
TLS, producing, throughput                             at least 1 times the best of the others      1.93      met
raw values, gzip, throughput                           at least 1 times the best of the others      5.06      met
raw values, snappy, throughput                         at least 1 times the best of the others      3.25      met
raw values, lz4, throughput                            at least 1 times the best of the others      5.57      met
raw values, zstd, throughput                           at least 1 times the best of the others      4.04      met
produce(), 1,000 in flight, throughput                       at least 2 times that of aiokafka      2.13      met
with a web server, p99 event-loop lag                                             at most 5 ms      1.91      met
with a web server, max event-loop lag                                            at most 20 ms     13.51      met
web server, batches of 1, p99 event-loop lag                                      at most 5 ms      3.17      met
importing the clients, import time                          at most 1.5 times that of aiokafka      1.05      met
raw values, 6 partitions, peak memory                  at most 1 times that of confluent-kafka      0.43      met
partitions: 1000, CPU time per record                 at most 1.5 times that of partitions: 10      1.68  NOT MET
100 ms handlers, throughput                               at least 0.9 times that of bare-loop      1.00      met
100 ms handlers, Zipf keys, throughput                                  at least 534 records/s   1404.58      met
no-op handlers, CPU time per record                          at most 2 times that of bare-loop      1.73      met
no-op handlers, Zipf keys, CPU time per record               at most 2 times that of bare-loop      1.98      met
transactions of 1, throughput                        at least 1.5 times the best of the others      1.23  NOT MET
transactions of 100, throughput                      at least 1.5 times the best of the others      0.98  NOT MET
transactions of 10,000, throughput                   at least 1.5 times the best of the others      1.89      met
==================================================  ==========================================  ========  =======

Embedded test cluster
~~~~~~~~~~~~~~~~~~~~~

``EmbeddedCluster`` and clients with default timeouts share one process. The round trip produces and consumes 100-byte records on one partition, in batches of 100. Growth compares the cost per record with a quarter as many records; 1 is linear.

=========================================  ===========  =================
\                                             measured               goal
=========================================  ===========  =================
start, median                                 0.597 ms    at most 20: met
second member has its partitions                559 ms  at most 1000: met
round trip of 1,000,000 records, CPU time       7.14 s
log memory for 1,000,000 records               107 MiB
growth of CPU time                         0.852 times   at most 1.3: met
growth of memory                               1 times   at most 1.3: met
make demo                                       18.2 s
=========================================  ===========  =================

10,000 partitions by group protocol
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

One member joins a group on an embedded cluster in another process, starts 10,000 partitions, and leaves. The figure is the longest event-loop block in CPU time, without garbage collection; median of five runs.

=================  ========  =================
\                  measured               goal
=================  ========  =================
classic protocol    15.3 ms
consumer protocol   15.2 ms  at most 15.3: met
=================  ========  =================

Rebalances and failover
~~~~~~~~~~~~~~~~~~~~~~~

Three members consume 500 records/s from 6 partitions on three brokers, with a 2 s session timeout. One member joins, one leaves and one is killed. A stall is the longest time that a partition with records goes unconsumed. The last rows pause ZooKeeper and kill the group coordinator, with a 3 s broker session timeout.

=========================================  ========  =================
\                                          measured               goal
=========================================  ========  =================
cooperative: stall on join or leave          157 ms   at most 500: met
cooperative: stall on kill                 1,997 ms  at most 3000: met
cooperative: work repeated after the kill   81.3 ms   at most 500: met
cooperative: stall of retained partitions   77.8 ms   at most 500: met
eager: stall on join or leave                155 ms   at most 500: met
eager: stall on kill                       2,052 ms  at most 3000: met
eager: work repeated after the kill         55.2 ms   at most 500: met
ZooKeeper: stall on join or leave           99.5 ms   at most 500: met
ZooKeeper: stall on kill                   1,921 ms  at most 3000: met
ZooKeeper: work repeated after the kill        0 ms   at most 500: met
ZooKeeper outage: max event-loop lag        2.87 ms    at most 50: met
ZooKeeper outage: shutdown afterwards        226 ms   at most 800: met
broker kill: stall of kiel                 3,515 ms  at most 5787: met
broker kill: stall of librdkafka           4,787 ms
=========================================  ========  =================

Rolling restart with KIP-848
~~~~~~~~~~~~~~~~~~~~~~~~~~~~

A kiel group and a confluent-kafka group of ten members each consume 500 records/s from 30 partitions, with default client and broker timings. Every 2.5 s one member of each is replaced. A stall is the time between two batches of a partition; a record arrives about every 60 ms. For retained partitions it starts when the broker has the next record, and excludes time in which the producer was stalled.

=====================================================  ========  =================
\                                                      measured               goal
=====================================================  ========  =================
kiel: mean stall of moved partitions                     178 ms  at most 1407: met
kiel: longest stall of moved partitions                  313 ms  at most 4011: met
kiel: longest stall of retained partitions              59.7 ms   at most 500: met
confluent-kafka: mean stall of moved partitions        2,813 ms
confluent-kafka: longest stall of moved partitions     8,021 ms
confluent-kafka: longest stall of retained partitions   95.8 ms
=====================================================  ========  =================

Schema Registry formats
~~~~~~~~~~~~~~~~~~~~~~~

CPU time per record of eight fields with the schema cached, as the best of several alternating rounds. A client with a format may use 1.1 times the CPU of one with the bare codec and validator as a function, plus 0.7 µs. The speedup is over confluent-kafka's deserializers. The last figure counts calls into the schema code while default JSON clients produce and consume.

======================================  ==========  ==================
\                                         measured                goal
======================================  ==========  ==================
Avro: decoding speedup                  3.83 times     at least 3: met
Avro: consumer, bare codec                 6.19 µs
Avro: consumer, format                     6.98 µs   at most 7.51: met
Avro: producer, bare codec                 13.2 µs
Avro: producer, format                     11.3 µs  at most 15.26: met
Avro: event-loop lag, p99                  2.49 ms      at most 5: met
Protobuf: decoding speedup              4.95 times     at least 3: met
Protobuf: consumer, bare codec             1.39 µs
Protobuf: consumer, format                 1.95 µs   at most 2.22: met
Protobuf: producer, bare codec             1.36 µs
Protobuf: producer, format                 2.03 µs   at most 2.19: met
Protobuf: event-loop lag, p99               2.5 ms      at most 5: met
JSON Schema: decoding speedup           36.7 times     at least 3: met
JSON Schema: consumer, bare codec          2.99 µs
JSON Schema: consumer, format              3.44 µs   at most 3.99: met
JSON Schema: producer, bare codec          6.83 µs
JSON Schema: producer, format              7.14 µs   at most 8.21: met
JSON Schema: event-loop lag, p99           2.76 ms      at most 5: met
schema code in clients without formats     0 calls      at most 0: met
======================================  ==========  ==================

Share groups
~~~~~~~~~~~~

One member reads and accepts 100-byte records from one partition. The limit per fetch is 500 records, both clients' default, or 2,000, the most that a partition locks by default. Record batches hold 500 records, because confluent-kafka exceeds its limit to finish a batch. Figures are medians of alternating runs after a warm-up. A share session allows one request at a time, and the broker writes accepted offsets to ``__share_group_state`` before it responds. The broker's ceiling is the throughput of a client that takes no time: it counts only the waits for responses on a bare socket.

===============================================  ===================  =================
\                                                           measured               goal
===============================================  ===================  =================
limit 500: kiel                                    677,418 records/s
limit 500: confluent-kafka                         450,838 records/s
limit 500: kiel / confluent-kafka                          1.5 times  at least 1.5: met
limit 500: broker's ceiling / confluent-kafka              3.2 times
limit 500: kiel's CPU                               58.1 % of a core
limit 500: confluent-kafka's CPU                    44.9 % of a core
limit 2,000: kiel                                1,536,428 records/s
limit 2,000: confluent-kafka                       708,370 records/s
limit 2,000: kiel / confluent-kafka                       2.17 times  at least 1.5: met
limit 2,000: broker's ceiling / confluent-kafka           5.48 times
limit 2,000: kiel's CPU                             54.1 % of a core
limit 2,000: confluent-kafka's CPU                    69 % of a core
broker's time to fetch 500 records                          0.204 ms
broker's time to renew them (no state write)                0.137 ms
broker's time to accept them (state write)                  0.366 ms
event-loop lag, p99                                         0.745 ms     at most 5: met
heap growth from the first quarter to the last            0.0444 MiB     at most 1: met
===============================================  ===================  =================

Browser streams and rolling deploys
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

A :doc:`TopicStream <web>` with a full buffer serves 100-byte records as server-sent events. Latency runs from broker acknowledgement to the client, and memory growth covers 5 seconds. The deploy replaces three of ten group members in turn; an idle group notices the first change at its next heartbeat.

===================================================================  ================  =================
\                                                                            measured               goal
===================================================================  ================  =================
2,000 per-user streams, 5,000 records/s: p99 latency                            12 ms    at most 50: met
2,000 per-user streams, 5,000 records/s: server CPU                  45.8 % of a core
2,000 per-user streams, 5,000 records/s: memory growth                      0.336 MiB     at most 8: met
200 broadcast streams (100 stalled), 1,000 records/s: p99 latency             48.4 ms    at most 50: met
200 broadcast streams (100 stalled), 1,000 records/s: server CPU     74.8 % of a core
200 broadcast streams (100 stalled), 1,000 records/s: memory growth         0.348 MiB     at most 8: met
Rolling deploy, eager: first stall                                           2,546 ms  at most 3200: met
Rolling deploy, eager: later stalls                                            219 ms   at most 500: met
Rolling deploy, cooperative: first stall                                     2,609 ms  at most 3200: met
Rolling deploy, cooperative: later stalls                                      198 ms   at most 500: met
===================================================================  ================  =================
