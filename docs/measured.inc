.. begin machine

Measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

Rows marked [1] were measured on 2026-12-28 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

† marks a figure from a single run.

.. end machine

.. begin service-cpu

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                         12.68      44.95     15.46                      13.39                                                 12.58
Consume single records                  14.40      79.26     21.38                     404.66                                                 12.14
Run a handler per record                37.57      78.59     33.10                      35.80                                                 16.36
Run 100 handlers that each await 1 ms   68.50     109.16     44.48                      57.89
Produce bursts of 1,000                 28.77      66.20     51.21                      30.74                     43.76                       10.61
Produce from 50 tasks that each await   51.02      75.37     79.27                                               108.50
Produce and await one at a time        633.63     687.69    651.72                     769.60                    295.17                      203.06
Produce transactions of ten            301.83     333.01    388.25                     369.62                                                167.17
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-cpu

.. begin service-rate

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                        78,758     22,259    64,542                     93,831                                               103,135
Consume single records                 69,286     12,615    46,715                      2,991                                               107,195
Run a handler per record               26,600     12,722    30,204                     31,131                                                71,028
Run 100 handlers that each await 1 ms  14,587      9,161    22,425                     18,912
Produce bursts of 1,000                32,836     13,855    18,212                     30,666                    16,807                      63,897
Produce from 50 tasks that each await  13,692      9,867    10,314                                                5,948
Produce and await one at a time           754        686     1,062                      1,095                     1,653                       1,393
Produce transactions of ten             1,268      1,329       510                        826                                                   967
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-rate

.. begin bulk

=====================================  ==========  =========  ========  =========================  ==========================  ============
\                                            kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
=====================================  ==========  =========  ========  =========================  ==========================  ============
Consume                                 1,842,275    235,878   272,922                    365,208                     407,076       50,622†
Consume 1 KiB values                      289,114              97,328†                                                340,438
Consume batches of one                  1,160,761    23,302†  168,188†                                                434,992
Consume transactions of one               531,059              88,385†                                                206,084
Consume JSON                              220,458              86,932†                                                 83,492
Consume gzip                             998,782†                                                                    299,672†
Consume snappy                         1,896,088†                                                                    515,889†
Consume lz4                            1,844,972†                                                                    463,586†
Consume zstd                           1,305,543†                                                                    495,948†
Consume over TLS                        1,418,087             199,952†                                                452,350
Consume over a 20 ms link                 886,547             227,367†                                                463,831
Produce                                   428,666   302,020†   34,963†                                                352,021       18,823†
Produce over TLS                          443,800              47,916†                                                254,778
Produce 1 kB values over a 20 ms link      79,475              26,262†                                                 31,421
Produce transactions of 10,000            306,555              49,844†                                                187,204
=====================================  ==========  =========  ========  =========================  ==========================  ============

.. end bulk

.. begin latency

=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================
\                                               kiel  kiel-pure  aiokafka  aiokafka (yielding)  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================
Produce and await one at a time (p50)           1.07       1.22      0.91                                            0.89                      0.58                        0.58
Produce and consume 200 records/s (p50)         3.05                 3.34                                           2.32†
Produce 500 records/s over a 20 ms link (p50)  26.77               35.53†                                                                                                 33.83
Consume in a web server (event-loop lag, p99)    5.1        8.1     194.7                 22.4                        9.6
Consume in a web server (HTTP response, p99)     9.7       15.9     190.3                 28.7                       15.2
=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================

.. end latency

.. begin resources

===============================================  =========  =========  ========  =========================  ==========================  ============
\                                                     kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
===============================================  =========  =========  ========  =========================  ==========================  ============
Import the client (ms)                                 216                  182                                                     14
Consume (peak MiB)                                      46         55        51                         88                          83           60†
Idle group member (CPU ms/s)                         3.63†                4.23†                      1.77†
1,000 handlers of 100 ms (records/s)                8,776†
1,000 handlers of 100 ms, Zipf keys (records/s)     1,527†
Consume 10 partitions (records/s)                1,982,319
Consume 1,000 partitions (records/s)               959,784
Produce bursts, unsampled trace (CPU µs/record)      40.65
Produce bursts, sampled trace (CPU µs/record)       183.84
===============================================  =========  =========  ========  =========================  ==========================  ============

.. end resources

.. begin avro

There is no result.

.. end avro

.. begin share_group

============================  =================
\                                      measured
============================  =================
limit 500: kiel               240,916 records/s
limit 500: confluent-kafka    126,976 records/s
limit 2,000: kiel             685,662 records/s
limit 2,000: confluent-kafka  267,605 records/s
============================  =================

.. end share_group

.. begin browser_streams

=======================================================  =======  ========  =====
\                                                           kiel  baseline  ratio
=======================================================  =======  ========  =====
SSE, 1,000 pages: CPU time [1]                           25.8 µs   30.2 µs   0.85
SSE, 1,000 pages: p99 delay [1]                          35.3 ms   47.7 ms   0.74
SSE, 5,000 pages: CPU time [1]                           22.6 µs     25 µs   0.90
SSE, 5,000 pages: p99 delay [1]                           215 ms    212 ms   1.01
WebSocket, 1,000 pages: CPU time [1]                     28.6 µs   50.6 µs   0.57
WebSocket, 1,000 pages: p99 delay [1]                    48.9 ms    154 ms   0.32
WebSocket, 5,000 pages: CPU time [1]                     25.3 µs   73.4 µs   0.35
WebSocket, 5,000 pages: p99 delay [1]                     140 ms    583 ms   0.24
SSE, 1,000 resuming pages: longest live delay [1]         430 ms    366 ms   1.17
SSE, 1,000 new pages: longest live delay [1]              476 ms    367 ms   1.30
WebSocket, 1,000 resuming pages: longest live delay [1]   435 ms    371 ms   1.17
WebSocket, 1,000 new pages: longest live delay [1]        588 ms    390 ms   1.51
=======================================================  =======  ========  =====

.. end browser_streams
