.. begin machine

Measured on 2026-12-29 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.14.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

Rows marked [1] were measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

Rows marked [2] were measured on 2026-12-28 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

† marks a figure from a single run.

.. end machine

.. begin service-cpu

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                          3.81      23.82      6.55                       6.08                                                  5.20
Consume single records                   6.49      32.34      8.59                     131.15                                                  5.28
Run a handler per record                17.36      33.83     13.09                      13.22                                                  5.75
Run 100 handlers that each await 1 ms   26.88      44.28     20.26                      19.29
Produce bursts of 1,000                  9.35      18.64     20.90                      13.47                     26.54                        6.05
Produce from 50 tasks that each await   13.37      26.10     24.72                                                37.88
Produce and await one at a time        193.56     226.66    308.25                     412.05                    141.76                       95.84
Produce transactions of ten            111.73     150.30    212.71                     167.09                                                 77.90
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-cpu

.. begin service-rate

=====================================  =======  =========  ========  =========================  ========================  ==========================
\                                         kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  =======  =========  ========  =========================  ========================  ==========================
Consume batches                        262,025     42,017   151,892                    199,966                                               239,855
Consume single records                 152,992     31,000   115,682                      8,915                                               221,088
Run a handler per record                57,538     29,545    76,246                     81,728                                               196,775
Run 100 handlers that each await 1 ms   37,196     22,584    32,913                     37,466
Produce bursts of 1,000                 93,903     50,637    44,610                     72,269                    44,402                     153,288
Produce from 50 tasks that each await   46,282     30,871    29,908                                               24,777
Produce and await one at a time          3,071      2,842     1,996                      2,383                     3,519                       4,887
Produce transactions of ten              3,062      1,914       567                      1,756                                                 2,064
=====================================  =======  =========  ========  =========================  ========================  ==========================

.. end service-rate

.. begin bulk

=====================================  ==========  =========  ========  =========================  ==========================  ============
\                                            kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
=====================================  ==========  =========  ========  =========================  ==========================  ============
Consume [1]                             1,842,275    235,878   272,922                    365,208                     407,076       50,622†
Consume 1 KiB values [1]                  289,114              97,328†                                                340,438
Consume batches of one [1]              1,160,761    23,302†  168,188†                                                434,992
Consume transactions of one [1]           531,059              88,385†                                                206,084
Consume JSON [1]                          220,458              86,932†                                                 83,492
Consume gzip [1]                         998,782†                                                                    299,672†
Consume snappy [1]                     1,896,088†                                                                    515,889†
Consume lz4 [1]                        1,844,972†                                                                    463,586†
Consume zstd [1]                       1,305,543†                                                                    495,948†
Consume over TLS [1]                    1,418,087             199,952†                                                452,350
Consume over a 20 ms link [1]             886,547             227,367†                                                463,831
Produce                                 2,037,187   742,071†  138,497†                                              1,180,077       44,086†
Produce over TLS                        1,467,026             143,082†                                                782,777
Produce 1 kB values over a 20 ms link     103,606              32,163†                                                 38,098
Produce transactions of 10,000            994,705              90,094†                                                376,925
=====================================  ==========  =========  ========  =========================  ==========================  ============

.. end bulk

.. begin latency

=================================================  =====  =========  ========  ===================  =========================  ========================  ==========================
\                                                   kiel  kiel-pure  aiokafka  aiokafka (yielding)  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=================================================  =====  =========  ========  ===================  =========================  ========================  ==========================
Produce and await one at a time (p50)               0.31       0.34      0.45                                            0.40                      0.27                        0.19
Produce and consume 200 records/s (p50) [1]         3.05                 3.34                                           2.32†
Produce 500 records/s over a 20 ms link (p50)      24.62               32.77†                                                                                                 31.70
Consume in a web server (event-loop lag, p99) [1]    5.1        8.1     194.7                 22.4                        9.6
Consume in a web server (HTTP response, p99) [1]     9.7       15.9     190.3                 28.7                       15.2
=================================================  =====  =========  ========  ===================  =========================  ========================  ==========================

.. end latency

.. begin resources

===============================================  =========  =========  ========  =========================  ==========================  ============
\                                                     kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
===============================================  =========  =========  ========  =========================  ==========================  ============
Import the client (ms) [1]                             216                  182                                                     14
Consume (peak MiB) [1]                                  46         55        51                         88                          83           60†
Idle group member (CPU ms/s) [1]                     3.63†                4.23†                      1.77†
1,000 handlers of 100 ms (records/s)                9,710†
1,000 handlers of 100 ms, Zipf keys (records/s)     1,423†
Consume 10 partitions (records/s) [1]            1,982,319
Consume 1,000 partitions (records/s) [1]           959,784
Produce bursts, unsampled trace (CPU µs/record)      13.87
Produce bursts, sampled trace (CPU µs/record)        66.39
===============================================  =========  =========  ========  =========================  ==========================  ============

.. end resources

.. begin avro

=======================  =======  ========  =====
\                           kiel  baseline  ratio
=======================  =======  ========  =====
Produce dicts            18.7 µs   20.4 µs   0.92
Consume dicts            6.72 µs   23.3 µs   0.29
Produce pydantic models  25.9 µs   25.5 µs   1.02
Consume pydantic models    11 µs   35.6 µs   0.31
=======================  =======  ========  =====

.. end avro

.. begin share_group

================================  ===================  =================  =====
\                                                kiel           baseline  ratio
================================  ===================  =================  =====
limit 10: throughput                  4,709 records/s    6,951 records/s   0.68
limit 10: CPU time per record                 61.8 µs            23.1 µs   2.67
limit 10: CPU time floor                      27.5 µs            23.1 µs   1.19
limit 100: throughput                78,615 records/s   70,679 records/s   1.11
limit 100: CPU time per record                5.35 µs             3.5 µs   1.53
limit 100: CPU time floor                     2.63 µs             3.5 µs   0.75
limit 500: throughput               504,888 records/s  208,282 records/s   2.42
limit 500: CPU time per record               0.965 µs            1.64 µs   0.59
limit 2,000: throughput           1,314,183 records/s  388,853 records/s   3.38
limit 2,000: CPU time per record              0.37 µs            1.41 µs   0.26
================================  ===================  =================  =====

.. end share_group

.. begin browser_streams

=======================================================  =======  ========  =====
\                                                           kiel  baseline  ratio
=======================================================  =======  ========  =====
SSE, 1,000 pages: CPU time [2]                           25.8 µs   30.2 µs   0.85
SSE, 1,000 pages: p99 delay [2]                          35.3 ms   47.7 ms   0.74
SSE, 5,000 pages: CPU time [2]                           22.6 µs     25 µs   0.90
SSE, 5,000 pages: p99 delay [2]                           215 ms    212 ms   1.01
WebSocket, 1,000 pages: CPU time [2]                     28.6 µs   50.6 µs   0.57
WebSocket, 1,000 pages: p99 delay [2]                    48.9 ms    154 ms   0.32
WebSocket, 5,000 pages: CPU time [2]                     25.3 µs   73.4 µs   0.35
WebSocket, 5,000 pages: p99 delay [2]                     140 ms    583 ms   0.24
SSE, 1,000 resuming pages: longest live delay [2]         430 ms    366 ms   1.17
SSE, 1,000 new pages: longest live delay [2]              476 ms    367 ms   1.30
WebSocket, 1,000 resuming pages: longest live delay [2]   435 ms    371 ms   1.17
WebSocket, 1,000 new pages: longest live delay [2]        588 ms    390 ms   1.51
=======================================================  =======  ========  =====

.. end browser_streams
