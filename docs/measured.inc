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
Consume batches                         13.79      67.10     22.38                      13.93                                                 14.30
Consume single records                  22.63      84.08     23.75                     409.82                                                 12.74
Run a handler per record                48.43      81.44     29.43                      36.69                                                 17.48
Run 100 handlers that each await 1 ms   64.25     110.10     46.89                      55.08
Produce bursts of 1,000                 18.34      48.61     34.28                      19.52                     53.37                        9.52
Produce from 50 tasks that each await   25.68      45.46     44.80                                                85.51
Produce and await one at a time        354.81     376.53    514.42                     600.23                    261.73                      159.64
Produce transactions of ten            250.13     288.92    350.85                     359.52                                                166.02
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-cpu

.. begin service-rate

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                        70,955     14,882    44,621                     90,246                                                89,168
Consume single records                 44,153     11,916    41,934                      2,868                                                99,507
Run a handler per record               20,634     12,277    33,967                     30,198                                                68,276
Run 100 handlers that each await 1 ms  15,536      9,083    21,312                     20,038
Produce bursts of 1,000                46,897     19,882    24,317                     46,858                    23,227                      80,177
Produce from 50 tasks that each await  29,137     14,315    16,235                                                8,552
Produce and await one at a time         1,579      1,753     1,378                      1,154                     1,963                       2,160
Produce transactions of ten             1,417      1,412       642                        736                                                   934
=====================================  ======  =========  ========  =========================  ========================  ==========================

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
Produce and await one at a time (p50)               0.51       0.55      0.74                                            0.77                      0.49                        0.41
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
Produce dicts            52.2 µs   59.6 µs   0.88
Consume dicts            17.8 µs   61.7 µs   0.29
Produce pydantic models  66.8 µs   65.8 µs   1.02
Consume pydantic models  29.1 µs   71.5 µs   0.41
=======================  =======  ========  =====

.. end avro

.. begin share_group

================================  =================  =================  =====
\                                              kiel           baseline  ratio
================================  =================  =================  =====
limit 10: throughput                5,451 records/s    6,084 records/s   0.90
limit 10: CPU time per record               51.3 µs            26.6 µs   1.93
limit 10: CPU time floor                    31.8 µs            26.6 µs   1.20
limit 100: throughput              77,751 records/s   62,510 records/s   1.24
limit 100: CPU time per record              4.68 µs            4.14 µs   1.13
limit 100: CPU time floor                   2.97 µs            4.14 µs   0.72
limit 500: throughput             343,755 records/s  145,486 records/s   2.36
limit 500: CPU time per record              1.25 µs            2.53 µs   0.49
limit 2,000: throughput           909,887 records/s  295,255 records/s   3.08
limit 2,000: CPU time per record           0.516 µs            2.07 µs   0.25
================================  =================  =================  =====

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
