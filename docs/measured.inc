Measured on 2026-12-25 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.7; Kafka 4.4.0; 2 cores.

Where kiel is slower
~~~~~~~~~~~~~~~~~~~~

=============================================  =======  =======  ===================
\                                                 kiel     best               client
=============================================  =======  =======  ===================
raw values of 1 KiB: records/s                 537,930  544,493      confluent-kafka
batches of 1, keys and headers: records/s      308,343  397,164      confluent-kafka
batches of 1, lz4: records/s                   231,408  255,193      confluent-kafka
batches of 10, keys and headers: records/s     335,307  513,659      confluent-kafka
batches of 10, keys and headers: CPU µs           2.58     2.51      confluent-kafka
20 ms link, consuming 6 partitions: records/s  694,252  916,200      confluent-kafka
produce(), 1,000 in flight: CPU µs                6.81     3.85      confluent-kafka
usual JSON path, producing: records/s          152,493  170,534      confluent-kafka
20 ms link, producing 500 records/s: CPU µs     365.38   331.28             aiokafka
transactions of 1: records/s                       177      242      confluent-kafka
transactions of 1: CPU µs                      2494.21   592.43      confluent-kafka
transactions of 100: records/s                  16,037   16,597      confluent-kafka
transactions of 100: CPU µs                      26.24     6.85      confluent-kafka
importing the clients: import ms                   157       11      confluent-kafka
sequential produce: p50 ms                        0.49     0.26      confluent-kafka
sequential produce: CPU µs                      333.15    96.38      confluent-kafka
end-to-end at 200 records/s: p50 ms               1.46     1.35             aiokafka
end-to-end at 200 records/s: CPU µs            1451.75  1238.89  confluent-kafka-aio
idle group member: CPU ms/s                       3.83     1.38  confluent-kafka-aio
100 ms handlers: records/s                       9,248    9,764      confluent-kafka
100 ms handlers: CPU µs                          64.97    62.16      confluent-kafka
no-op handlers: records/s                       45,876   46,208      confluent-kafka
with a web server: loop lag p50                    0.6      0.3             aiokafka
=============================================  =======  =======  ===================

Throughput (records per second)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =========  =========  ===============  =======================  ========  ============
\                                            kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =========  =========  ===============  =======================  ========  ============
raw values, 6 partitions                3,542,324    415,740        1,081,790                  138,127   341,393        87,135
Record objects, 6 partitions            2,273,020                     897,949                            416,972
raw values, 1 partition                 2,925,509                     962,811                            302,871
raw values in a group, 6 partitions     3,089,152                     934,872                            422,036
raw values of 1 KiB                       537,930    242,332          544,493                            189,620        62,941
raw values, batches of 16 KiB           3,114,457                     879,749                            385,125
raw values of 1 KiB, batches of 16 KiB    521,640                     371,112                            186,307
batches of 1                            1,802,612     38,891          500,202                            272,072        50,288
batches of 1, keys and headers            308,343                     397,164                            208,207
batches of 1, lz4                         231,408                     255,193                             95,258
batches of 1, a transaction each        1,334,655                     501,081                             89,158
batches of 10                           2,977,361                     959,328                            366,519
batches of 10, keys and headers           335,307                     513,659                            205,333
batches of 10, lz4                      1,901,491                     390,957                            224,460
batches of 10, a transaction each       2,496,250                     646,654                            233,086
json.loads of each value                  121,427                     120,726                            119,078
orjson.loads of each value                511,238                     396,571                            220,010
usual JSON path, consuming                363,185                     123,791                            120,837
raw values, gzip                        1,649,994                     372,037                            405,208
raw values, snappy                      3,473,556                     685,841                            257,653
raw values, lz4                         2,849,303                     681,989                            282,341
raw values, zstd                        2,223,236                     941,343                            432,623
TLS, consuming                          2,113,179                     688,145                            345,485
20 ms link, consuming 6 partitions        694,252                     916,200                            291,862
20 ms link, consuming 1 partition         367,317                     352,523                            166,360
producing in bulk                         877,687    186,628          597,551                             68,488        22,955
produce(), 1,000 in flight                141,400                     133,622                             69,432
usual JSON path, producing                152,493                     170,534                             39,239
TLS, producing                            948,554                     429,171                             61,157
20 ms link, producing 1 kB values         100,115                      37,403                             32,812
transactions of 1                             177                         242                                 39
transactions of 100                        16,037                      16,597                              9,116
transactions of 10,000                    577,141                     345,727                             59,432
with a web server                       3,450,830    410,619                                             271,374
======================================  =========  =========  ===============  =======================  ========  ============

CPU time per record (µs)
~~~~~~~~~~~~~~~~~~~~~~~~

======================================  =======  =========  ===============  =======================  ========  ============
\                                          kiel  kiel-pure  confluent-kafka  confluent-kafka-untuned  aiokafka  kafka-python
======================================  =======  =========  ===============  =======================  ========  ============
raw values, 6 partitions                   0.24       2.29             1.39                     1.17      2.89         11.47
Record objects, 6 partitions               0.39                        1.57                               2.38
raw values, 1 partition                    0.30                        1.48                               3.17
raw values in a group, 6 partitions        0.25                        1.52                               2.35
raw values of 1 KiB                        1.54       3.69             2.48                               5.03         15.78
raw values, batches of 16 KiB              0.25                        1.24                               2.57
raw values of 1 KiB, batches of 16 KiB     1.72                        2.91                               5.21
batches of 1                               0.43      25.66             3.19                               3.55         19.79
batches of 1, keys and headers             2.69                        3.41                               4.63
batches of 1, lz4                          4.31                        6.36                              10.40
batches of 1, a transaction each           0.60                        3.13                              11.04
batches of 10                              0.29                        1.62                               2.63
batches of 10, keys and headers            2.58                        2.51                               4.77
batches of 10, lz4                         0.52                        3.73                               4.38
batches of 10, a transaction each          0.34                        2.32                               4.23
json.loads of each value                   8.22                        9.10                               8.34
orjson.loads of each value                 1.95                        3.03                               4.34
usual JSON path, consuming                 2.75                        8.95                               8.23
raw values, gzip                           0.60                        3.69                               2.44
raw values, snappy                         0.29                        2.31                               3.69
raw values, lz4                            0.34                        2.45                               3.52
raw values, zstd                           0.43                        1.75                               2.31
TLS, consuming                             0.45                        2.14                               2.67
20 ms link, consuming 6 partitions         0.23                        1.30                               2.95
20 ms link, consuming 1 partition          0.28                        1.29                               3.36
producing in bulk                          1.13       4.50             1.93                              14.06         44.33
produce(), 1,000 in flight                 6.81                        3.85                              13.83
usual JSON path, producing                 5.75                        6.27                              25.21
TLS, producing                             0.95                        2.34                              15.89
20 ms link, producing 1 kB values          3.70                       28.56                              19.13
transactions of 1                       2494.21                      592.43                            2973.99
transactions of 100                       26.24                        6.85                              32.88
transactions of 10,000                     1.18                        2.47                              16.58
with a web server                          0.27       2.42                                                3.65
======================================  =======  =========  ===============  =======================  ========  ============

Startup time and peak memory
~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  ==========  ================  ===========
raw values, 6 partitions  import, ms  first record, ms  memory, MiB
========================  ==========  ================  ===========
kiel                             152               290           39
kiel-pure                        230               379           54
confluent-kafka                   17               615           88
aiokafka                         127               211           45
kafka-python                     245               602           65
confluent-kafka-untuned            8               580           89
========================  ==========  ================  ===========

Single-record latency and CPU time
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

===========================================  =======  ===============  ========  ============  ===================  =======
\                                               kiel  confluent-kafka  aiokafka  kafka-python  confluent-kafka-aio    floor
===========================================  =======  ===============  ========  ============  ===================  =======
sequential produce: p50 ms                      0.49             0.26      0.55          1.25                          0.23
sequential produce: CPU µs                    333.15            96.38    408.26       1099.35                        148.76
100 concurrent senders: records/s             75,002                     49,343                              7,581  148,814
100 concurrent senders: CPU µs                 11.46                      17.83                             120.31     5.08
end-to-end at 200 records/s: p50 ms             1.46                       1.35                               1.42     1.55
end-to-end at 200 records/s: CPU µs          1451.75                    1345.49                            1238.89   508.98
idle group member: CPU ms/s                     3.83                       4.09                               1.38
20 ms link, producing 500 records/s: p50 ms    26.64            32.92     34.19
===========================================  =======  ===============  ========  ============  ===================  =======

Concurrent processing
~~~~~~~~~~~~~~~~~~~~~

=====================================  =====  ===============  =========
\                                       kiel  confluent-kafka  bare-loop
=====================================  =====  ===============  =========
100 ms handlers: records/s             9,248            9,764      9,127
100 ms handlers, Zipf keys: records/s  1,083                       9,473
no-op handlers: CPU µs                 21.80            24.69      14.13
no-op handlers, Zipf keys: CPU µs      26.05                       16.53
=====================================  =====  ===============  =========

Event-loop lag and HTTP latency while consuming (ms)
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

=================  =======  =====  =====  ========  =====  =====
with a web server  lag p50    p99    max  HTTP p50    p99    max
=================  =======  =====  =====  ========  =====  =====
kiel                   0.6    3.6    4.1       1.8    6.0    6.2
kiel-pure              4.3    6.9    7.3      11.5   15.5   15.5
aiokafka               0.3  187.7  187.7       3.2  183.9  183.9
=================  =======  =====  =====  ========  =====  =====

Scaling with partitions, topics and batch size
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

========================  =========  =============
\                         records/s  CPU µs/record
========================  =========  =============
web server, batches of 1  1,992,354           0.45
partitions: 1             3,316,174           0.28
partitions: 10            4,335,731           0.25
partitions: 100           2,827,644           0.27
partitions: 1000          1,401,769           0.38
topics: 1                 1,847,719           0.52
topics: 10                1,789,012           0.49
topics: 100               1,756,094           0.53
batches of 100            2,960,784           0.28
batches of 1000           2,987,258           0.31
batches of 10000          2,836,991           0.31
========================  =========  =============

Goals
~~~~~

==================================================  ==========================================  ========  =======
\                                                                                         goal  measured   result
==================================================  ==========================================  ========  =======
end-to-end at 200 records/s, p50 latency                    at most 0.7 times that of aiokafka      1.08  NOT MET
end-to-end at 200 records/s, CPU time per record            at most 0.7 times that of aiokafka      1.08  NOT MET
idle group member, CPU time per second                      at most 0.5 times that of aiokafka      0.94  NOT MET
sequential produce, p50 latency                             at most 0.7 times that of aiokafka      0.89  NOT MET
100 concurrent senders, throughput                         at least 2.5 times that of aiokafka      1.52  NOT MET
end-to-end at 200 records/s, CPU time per record                 at most 2 times that of floor      2.85  NOT MET
sequential produce, CPU time per record                          at most 2 times that of floor      2.24  NOT MET
raw values, 1 partition, throughput                    at least 1 times the best of the others      3.04      met
raw values, batches of 16 KiB, throughput              at least 1 times the best of the others      3.54      met
raw values of 1 KiB, batches of 16 KiB, throughput     at least 1 times the best of the others      1.41      met
json.loads of each value, throughput                   at least 1 times the best of the others      1.01      met
producing in bulk, throughput                          at least 1 times the best of the others      1.47      met
raw values, 6 partitions, throughput                  at least 4 times that of confluent-kafka      3.27  NOT MET
raw values of 1 KiB, throughput                     at least 1.5 times that of confluent-kafka      0.99  NOT MET
batches of 1, throughput                              at least 2 times that of confluent-kafka      3.60      met
20 ms link, producing 1 kB values, throughput         at least 2 times that of confluent-kafka      2.68      met
20 ms link, producing 500 records/s, p50 latency     at most 0.8 times that of confluent-kafka      0.81  NOT MET
usual JSON path, consuming, throughput                 at least 1 times the best of the others      2.93      met
TLS, consuming, throughput                             at least 1 times the best of the others      3.07      met
20 ms link, consuming 6 partitions, throughput         at least 1 times the best of the others      0.76  NOT MET
20 ms link, consuming 1 partition, throughput          at least 1 times the best of the others      1.04      met
usual JSON path, producing, throughput                 at least 1 times the best of the others      0.89  NOT MET
TLS, producing, throughput                             at least 1 times the best of the others      2.21      met
raw values, gzip, throughput                           at least 1 times the best of the others      4.07      met
raw values, snappy, throughput                         at least 1 times the best of the others      5.06      met
raw values, lz4, throughput                            at least 1 times the best of the others      4.18      met
raw values, zstd, throughput                           at least 1 times the best of the others      2.36      met
produce(), 1,000 in flight, throughput                       at least 2 times that of aiokafka      2.04      met
with a web server, p99 event-loop lag                                             at most 5 ms      3.57      met
with a web server, max event-loop lag                                            at most 20 ms      4.13      met
web server, batches of 1, p99 event-loop lag                                      at most 5 ms      3.21      met
importing the clients, import time                          at most 1.5 times that of aiokafka      1.13      met
raw values, 6 partitions, peak memory                  at most 1 times that of confluent-kafka      0.44      met
partitions: 1000, CPU time per record                 at most 1.5 times that of partitions: 10      1.55  NOT MET
100 ms handlers, throughput                               at least 0.9 times that of bare-loop      1.01      met
100 ms handlers, Zipf keys, throughput                                  at least 534 records/s   1083.08      met
no-op handlers, CPU time per record                          at most 2 times that of bare-loop      1.54      met
no-op handlers, Zipf keys, CPU time per record               at most 2 times that of bare-loop      1.58      met
transactions of 1, throughput                        at least 1.5 times the best of the others      0.73  NOT MET
transactions of 100, throughput                      at least 1.5 times the best of the others      0.97  NOT MET
transactions of 10,000, throughput                   at least 1.5 times the best of the others      1.67      met
==================================================  ==========================================  ========  =======

Embedded test cluster
~~~~~~~~~~~~~~~~~~~~~

``EmbeddedCluster`` and clients with default timeouts share one process. The round trip produces and consumes 100-byte records on one partition, in batches of 100. Growth compares the cost per record with a quarter as many records; 1 is linear.

=========================================  ==========  =================
\                                            measured               goal
=========================================  ==========  =================
start, median                                 1.02 ms    at most 20: met
second member has its partitions               585 ms  at most 1000: met
round trip of 1,000,000 records, CPU time      10.4 s
log memory for 1,000,000 records              107 MiB
growth of CPU time                         1.03 times   at most 1.3: met
growth of memory                              1 times   at most 1.3: met
make demo                                      27.8 s
=========================================  ==========  =================

10,000 partitions by group protocol
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

One member joins a group on an embedded cluster in another process, starts 10,000 partitions, and leaves. The figure is the longest event-loop block in CPU time, without garbage collection; median of five runs.

=================  ========  =================
\                  measured               goal
=================  ========  =================
classic protocol    22.2 ms
consumer protocol   19.4 ms  at most 22.2: met
=================  ========  =================

Rebalances and failover
~~~~~~~~~~~~~~~~~~~~~~~

Three members consume 500 records/s from 6 partitions on three brokers, with a 2 s session timeout. One member joins, one leaves and one is killed. A stall is the longest time that a partition with records goes unconsumed. The last rows pause ZooKeeper and kill the group coordinator, with a 3 s broker session timeout.

=========================================  ========  =================
\                                          measured               goal
=========================================  ========  =================
cooperative: stall on join or leave          197 ms   at most 500: met
cooperative: stall on kill                 2,227 ms  at most 3000: met
cooperative: work repeated after the kill      0 ms   at most 500: met
cooperative: stall of retained partitions     86 ms   at most 500: met
eager: stall on join or leave                258 ms   at most 500: met
eager: stall on kill                       2,215 ms  at most 3000: met
eager: work repeated after the kill         69.5 ms   at most 500: met
ZooKeeper: stall on join or leave            167 ms   at most 500: met
ZooKeeper: stall on kill                   1,855 ms  at most 3000: met
ZooKeeper: work repeated after the kill     8.85 ms   at most 500: met
ZooKeeper outage: max event-loop lag        2.21 ms    at most 50: met
ZooKeeper outage: shutdown afterwards        224 ms   at most 800: met
broker kill: stall of kiel                 3,304 ms  at most 5781: met
broker kill: stall of librdkafka           4,781 ms
=========================================  ========  =================

Rolling restart with KIP-848
~~~~~~~~~~~~~~~~~~~~~~~~~~~~

A kiel group and a confluent-kafka group of ten members each consume 500 records/s from 30 partitions, with default client and broker timings. Every 2.5 s one member of each is replaced. A stall is the time between two batches of a partition; a record arrives about every 60 ms. For retained partitions it excludes time in which the broker received no records.

=====================================================  ========  =================
\                                                      measured               goal
=====================================================  ========  =================
kiel: mean stall of moved partitions                     199 ms   at most 988: met
kiel: longest stall of moved partitions                  433 ms  at most 4083: met
kiel: longest stall of retained partitions               132 ms   at most 500: met
confluent-kafka: mean stall of moved partitions        1,977 ms
confluent-kafka: longest stall of moved partitions     8,166 ms
confluent-kafka: longest stall of retained partitions    154 ms
=====================================================  ========  =================

Schema Registry formats
~~~~~~~~~~~~~~~~~~~~~~~

CPU time per record of eight fields with the schema cached, as the best of several alternating rounds. A client with a format may use 1.1 times the CPU of one with the bare codec and validator as a function, plus 0.7 µs. The speedup is over confluent-kafka's deserializers. The last figure counts calls into the schema code while default JSON clients produce and consume.

======================================  ==========  ==================
\                                         measured                goal
======================================  ==========  ==================
Avro: decoding speedup                  4.02 times     at least 3: met
Avro: consumer, bare codec                 6.66 µs
Avro: consumer, format                     7.47 µs   at most 8.02: met
Avro: producer, bare codec                   14 µs
Avro: producer, format                     11.9 µs  at most 16.12: met
Avro: event-loop lag, p99                  5.38 ms  at most 5: NOT MET
Protobuf: decoding speedup              4.82 times     at least 3: met
Protobuf: consumer, bare codec             1.55 µs
Protobuf: consumer, format                 2.12 µs    at most 2.4: met
Protobuf: producer, bare codec              1.5 µs
Protobuf: producer, format                 2.25 µs   at most 2.35: met
Protobuf: event-loop lag, p99              2.81 ms      at most 5: met
JSON Schema: decoding speedup           36.8 times     at least 3: met
JSON Schema: consumer, bare codec          3.58 µs
JSON Schema: consumer, format              4.13 µs   at most 4.63: met
JSON Schema: producer, bare codec          8.05 µs
JSON Schema: producer, format              7.98 µs   at most 9.56: met
JSON Schema: event-loop lag, p99           5.21 ms  at most 5: NOT MET
schema code in clients without formats     0 calls      at most 0: met
======================================  ==========  ==================

Share groups
~~~~~~~~~~~~

One member reads and accepts 100-byte records from one partition, with a limit of 500 records per fetch. Record batches hold 500 records, because confluent-kafka exceeds its limit to finish a batch. Figures are medians of alternating runs after a warm-up. A client that is not busy is waiting for the broker.

==============================================  ==================  =====================
\                                                         measured                   goal
==============================================  ==================  =====================
kiel                                             241,908 records/s
confluent-kafka                                  263,574 records/s
kiel / confluent-kafka                                 0.918 times  at least 1.5: NOT MET
kiel is busy                                    45.6 % of the time
confluent-kafka is busy                         35.4 % of the time
event-loop lag, p99                                        1.05 ms         at most 5: met
heap growth from the first quarter to the last          0.0255 MiB         at most 1: met
==============================================  ==================  =====================

Browser streams and rolling deploys
~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~

A :doc:`TopicStream <web>` with a full buffer serves 100-byte records as server-sent events. Latency runs from broker acknowledgement to the client, and memory growth covers 5 seconds. The deploy replaces three of ten group members in turn; an idle group notices the first change at its next heartbeat.

===================================================================  ================  ===================
\                                                                            measured                 goal
===================================================================  ================  ===================
2,000 per-user streams, 5,000 records/s: p99 latency                          13.8 ms      at most 50: met
2,000 per-user streams, 5,000 records/s: server CPU                  62.6 % of a core
2,000 per-user streams, 5,000 records/s: memory growth                      0.328 MiB       at most 8: met
200 broadcast streams (100 stalled), 1,000 records/s: p99 latency             51.3 ms  at most 50: NOT MET
200 broadcast streams (100 stalled), 1,000 records/s: server CPU     95.9 % of a core
200 broadcast streams (100 stalled), 1,000 records/s: memory growth         0.242 MiB       at most 8: met
Rolling deploy, eager: first stall                                           2,617 ms    at most 3200: met
Rolling deploy, eager: later stalls                                            347 ms     at most 500: met
Rolling deploy, cooperative: first stall                                     2,625 ms    at most 3200: met
Rolling deploy, cooperative: later stalls                                      304 ms     at most 500: met
===================================================================  ================  ===================
