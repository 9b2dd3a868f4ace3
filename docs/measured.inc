.. begin machine

Environment: compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===============================  =====================  =====  =======  =====================
\                                              setting  tuned  default                  ratio
===============================  =====================  =====  =======  =====================
500 records/s (CPU µs/record)    ``fetch_interval_ms``    150      440       0.33 (0.27–0.39)
500 records/s (CPU µs/record)            ``min_bytes``     86      440       0.19 (0.14–0.21)
5,000 records/s (CPU µs/record)  ``fetch_interval_ms``     30      110       0.27 (0.25–0.28)
5,000 records/s (CPU µs/record)          ``min_bytes``     25      110       0.23 (0.19–0.27)
500 records/s (p50 ms)           ``fetch_interval_ms``     13      1.0            13 (9.1–15)
500 records/s (p50 ms)                   ``min_bytes``     28      1.0             28 (19–34)
5,000 records/s (p50 ms)         ``fetch_interval_ms``     16      3.2          5.0 (3.2–8.4)
5,000 records/s (p50 ms)                 ``min_bytes``     19      3.2          5.9 (3.9–9.1)
500 records/s (p99 ms)           ``fetch_interval_ms``     24      2.2            11 (4.5–13)
500 records/s (p99 ms)                   ``min_bytes``     55      2.2            25 (9.8–26)
5,000 records/s (p99 ms)         ``fetch_interval_ms``     28       11          2.6 (1.7–6.5)
5,000 records/s (p99 ms)                 ``min_bytes``     31       11          2.8 (2.0–6.7)
Idle group member (CPU ms/s)     ``fetch_interval_ms``    4.1      4.1  0.997 (0.96–1.1), tie
Idle group member (CPU ms/s)             ``min_bytes``     21      3.5          6.0 (5.1–6.9)
===============================  =====================  =====  =======  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end tuning

.. begin summary

=============================================================  ====  ======================================  ===============
Lower is better                                                kiel                                aiokafka  confluent-kafka
=============================================================  ====  ======================================  ===============
p99 event-loop lag while a web server consumes a backlog (ms)   3.2  120, or 14 with ``sleep(0)`` per batch     12 (asyncio)
CPU time per record in a JSON backlog (µs)                      6.6                                      11
CPU time per record, caught up at 500 records/s (µs)            560                               650 (tie)   160 (blocking)
Longest ``produce()`` when a broker's host dies (s) [1]          30                                      80               61
=============================================================  ====  ======================================  ===============

The figures are medians, measured with kiel 0.13.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end summary

.. begin consume-loop

==========================================  =======  =======  ============  ================
\                                              kiel    other  other client             ratio
==========================================  =======  =======  ============  ================
GroupedConsumer (records/s)                 190,000  110,000      aiokafka     1.7 (1.5–2.0)
ManagedConsumer (records/s)                 140,000   90,000      aiokafka   1.5 (1.020–2.1)
consume_until_closed() (records/s) [1]      110,000   73,000      aiokafka     1.6 (1.5–1.7)
GroupedConsumer (CPU µs/record)                 5.3      9.1      aiokafka  0.58 (0.50–0.66)
ManagedConsumer (CPU µs/record)                 7.2       11      aiokafka  0.65 (0.48–0.98)
consume_until_closed() (CPU µs/record) [1]      8.7       14      aiokafka  0.63 (0.58–0.64)
==========================================  =======  =======  ============  ================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-02 with kiel 0.15.0.

.. end consume-loop

.. begin live

===========================================================  ====  =====  ==========================  ======================
\                                                            kiel  other                other client                   ratio
===========================================================  ====  =====  ==========================  ======================
500 records/s (CPU µs/record)                                 550    570                    aiokafka    0.97 (0.82–1.1), tie
\                                                             560    160  confluent-kafka (blocking)           3.4 (2.9–5.3)
\                                                             560    320                       floor           1.7 (1.6–2.1)
5,000 records/s (CPU µs/record)                               110    120                    aiokafka  0.95 (0.91–1.035), tie
\                                                             110     52  confluent-kafka (blocking)           2.1 (2.0–2.5)
\                                                             110     75                       floor           1.5 (1.2–1.6)
500 records/s, consume_until_closed() (CPU µs/record) [1]     870    880                    aiokafka    0.98 (0.96–1.2), tie
5,000 records/s, consume_until_closed() (CPU µs/record) [1]   130    120                    aiokafka         1.1 (1.017–1.1)
500 records/s (p50 ms)                                       0.85   0.90                    aiokafka    0.95 (0.85–1.1), tie
\                                                            0.89   0.75  confluent-kafka (blocking)     1.2 (0.95–1.6), tie
\                                                            0.85   0.83                       floor   1.031 (0.91–1.5), tie
5,000 records/s (p50 ms)                                      3.0    2.6                    aiokafka     1.2 (0.95–1.3), tie
\                                                             3.2    2.0  confluent-kafka (blocking)     1.6 (0.89–2.3), tie
\                                                             1.8    1.7                       floor     1.1 (0.98–2.6), tie
500 records/s, consume_until_closed() (p50 ms) [1]            1.3    1.1                    aiokafka     1.2 (0.97–1.6), tie
5,000 records/s, consume_until_closed() (p50 ms) [1]           11    8.1                    aiokafka           1.4 (1.1–1.4)
500 records/s (p99 ms)                                        5.5    4.2  confluent-kafka (blocking)           1.3 (1.1–1.7)
\                                                             5.5    5.0                       floor     1.1 (0.36–1.6), tie
5,000 records/s (p99 ms)                                       15    8.2  confluent-kafka (blocking)           1.9 (1.5–2.5)
5,000 records/s, consume_until_closed() (p99 ms) [1]          9.1    7.6                    aiokafka         1.2 (1.047–1.6)
===========================================================  ====  =====  ==========================  ======================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-02 with kiel 0.15.0.

.. end live

.. begin service-cpu

=====================================  ====  =====  ==========================  ======================
\                                      kiel  other                other client                   ratio
=====================================  ====  =====  ==========================  ======================
Consume batches [1]                      11     33                   kiel-pure        0.33 (0.27–0.36)
\                                       8.7     13                    aiokafka        0.65 (0.50–0.70)
\                                        10     11   confluent-kafka (asyncio)    0.90 (0.84–1.2), tie
\                                       8.7    8.8  confluent-kafka (blocking)  0.99 (0.97–1.047), tie
Consume single records                  7.1    9.9                    aiokafka        0.71 (0.49–0.86)
\                                       7.1    160   confluent-kafka (asyncio)     0.043 (0.038–0.051)
\                                       8.1    5.9  confluent-kafka (blocking)           1.4 (1.1–1.6)
Run a handler per record                 23     18                    aiokafka           1.3 (1.2–1.4)
\                                        21     14   confluent-kafka (asyncio)           1.5 (1.3–1.6)
\                                        21    6.2  confluent-kafka (blocking)           3.5 (2.6–4.0)
Run 100 handlers that each await 1 ms    41     34                    aiokafka           1.2 (1.1–1.4)
\                                        41     31   confluent-kafka (asyncio)           1.3 (1.2–1.5)
Produce bursts of 1,000                  12     24                   kiel-pure        0.48 (0.44–0.63)
\                                       9.1     24                    aiokafka        0.38 (0.35–0.53)
\                                        11     19   confluent-kafka (asyncio)        0.57 (0.52–0.72)
\                                        11     41    confluent-kafka (thread)        0.28 (0.21–0.33)
\                                        11    6.4  confluent-kafka (blocking)           1.8 (1.4–2.1)
Produce from 50 tasks that each await    17     37                    aiokafka        0.45 (0.31–0.59)
\                                        17     42    confluent-kafka (thread)        0.40 (0.32–0.42)
Produce and await one at a time         210    300                    aiokafka        0.69 (0.64–0.70)
\                                       220    440   confluent-kafka (asyncio)        0.50 (0.41–0.54)
\                                       220    190    confluent-kafka (thread)     1.1 (0.78–1.5), tie
\                                       210     90  confluent-kafka (blocking)           2.3 (1.9–2.8)
Produce transactions of ten             190    240                    aiokafka    0.78 (0.54–1.1), tie
\                                       190    250   confluent-kafka (asyncio)    0.77 (0.62–1.2), tie
\                                       190    120  confluent-kafka (blocking)           1.6 (1.4–2.5)
=====================================  ====  =====  ==========================  ======================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-01 with kiel 0.14.0, fastavro 1.15.0.

.. end service-cpu

.. begin bulk

=====================================  =========  =========  ==========================  =====================
\                                           kiel      other                other client                  ratio
=====================================  =========  =========  ==========================  =====================
Consume                                3,500,000    520,000                   kiel-pure          6.9 (5.2–9.0)
\                                      3,800,000    530,000                    aiokafka          7.1 (5.5–9.2)
\                                      4,200,000  1,000,000   confluent-kafka (asyncio)          4.1 (3.8–7.3)
\                                      4,200,000  1,200,000  confluent-kafka (blocking)          3.6 (2.5–5.3)
\                                      3,100,000    100,000                kafka-python             30 (23–39)
Consume 1 KiB values                     880,000    880,000  confluent-kafka (blocking)  0.997 (0.54–1.9), tie
Consume batches of one [1]             1,700,000     78,000                   kiel-pure             22 (16–32)
\                                      1,700,000    270,000                    aiokafka          6.3 (4.0–8.4)
\                                      1,600,000    480,000  confluent-kafka (blocking)          3.2 (2.3–3.4)
Consume transactions of one            1,900,000    530,000  confluent-kafka (blocking)          3.6 (3.3–4.7)
Consume JSON                             980,000    220,000                    aiokafka          4.5 (4.2–4.8)
\                                        800,000    290,000  confluent-kafka (blocking)          2.7 (2.5–3.6)
Consume gzip                           2,100,000    460,000  confluent-kafka (blocking)          4.7 (4.4–6.0)
Consume snappy                         3,400,000    950,000  confluent-kafka (blocking)          3.5 (2.4–4.4)
Consume lz4                            3,800,000  1,000,000  confluent-kafka (blocking)          3.6 (3.3–6.2)
Consume zstd                           3,100,000    990,000  confluent-kafka (blocking)          3.1 (3.0–4.5)
Consume over TLS                       2,100,000  1,100,000  confluent-kafka (blocking)          1.9 (1.4–2.5)
Consume over a 20 ms link              1,200,000  1,100,000  confluent-kafka (blocking)          1.1 (1.1–1.4)
Produce                                1,400,000    580,000                   kiel-pure          2.5 (1.8–3.2)
\                                      1,400,000    110,000                    aiokafka             13 (12–24)
\                                      1,300,000    680,000  confluent-kafka (blocking)          1.9 (1.6–2.3)
\                                      1,300,000     31,000                kafka-python             42 (37–90)
Produce over TLS                       1,400,000    790,000  confluent-kafka (blocking)          1.8 (1.4–2.2)
Produce 1 kB values over a 20 ms link     94,000     32,000                    aiokafka          2.9 (2.4–4.4)
\                                         94,000     35,000  confluent-kafka (blocking)          2.7 (2.1–2.9)
Produce transactions of 10,000           580,000    370,000  confluent-kafka (blocking)          1.6 (1.3–2.0)
=====================================  =========  =========  ==========================  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-01 with kiel 0.14.0, fastavro 1.15.0.

.. end bulk

.. begin latency

=============================================  ====  =====  ==========================  =====================
\                                              kiel  other                other client                  ratio
=============================================  ====  =====  ==========================  =====================
Produce and await one at a time (p50)          0.32   0.44                    aiokafka       0.74 (0.66–0.77)
\                                              0.32   0.47   confluent-kafka (asyncio)       0.70 (0.58–0.86)
\                                              0.32   0.32    confluent-kafka (thread)  1.012 (0.69–1.5), tie
\                                              0.32   0.18  confluent-kafka (blocking)          1.8 (1.5–2.5)
Produce and consume 200 records/s (p50)         1.3    1.4                    aiokafka   0.92 (0.77–1.1), tie
\                                               1.3    1.2   confluent-kafka (asyncio)    1.1 (0.96–1.2), tie
Produce 500 records/s over a 20 ms link (p50)    25     33                    aiokafka       0.76 (0.75–0.77)
\                                                25     32  confluent-kafka (blocking)       0.78 (0.76–0.79)
Consume in a web server (event-loop lag, p99)   2.8    5.3                   kiel-pure       0.52 (0.45–0.61)
\                                               3.1    120                    aiokafka    0.025 (0.021–0.039)
\                                               2.8     12         aiokafka (yielding)       0.23 (0.17–0.26)
\                                               2.8     11   confluent-kafka (asyncio)       0.26 (0.21–0.37)
Consume in a web server (HTTP response, p99)    5.4     12                   kiel-pure       0.46 (0.45–0.56)
\                                               6.2    130                    aiokafka    0.046 (0.039–0.059)
\                                               5.8     22         aiokafka (yielding)       0.26 (0.19–0.28)
\                                               6.2     26   confluent-kafka (asyncio)       0.24 (0.12–0.27)
=============================================  ====  =====  ==========================  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end latency

.. begin resources

===============================================  ===============================  =====  ==========================  ================
\                                                                           kiel  other                other client             ratio
===============================================  ===============================  =====  ==========================  ================
Import the client (ms)                                                       120     66                    aiokafka     1.8 (1.7–2.8)
\                                                                            110     11  confluent-kafka (blocking)        11 (10–17)
Consume (peak MiB)                                                            40     55                   kiel-pure  0.73 (0.69–0.92)
\                                                                             40     43                    aiokafka  0.94 (0.85–0.95)
\                                                                             40     92   confluent-kafka (asyncio)  0.44 (0.44–0.44)
\                                                                             41     91  confluent-kafka (blocking)  0.45 (0.44–0.46)
\                                                                             40     68                kafka-python  0.60 (0.60–0.60)
Idle group member (CPU ms/s)                                                 3.6    4.3                    aiokafka  0.83 (0.77–0.89)
\                                                                            4.1    2.0   confluent-kafka (asyncio)     2.1 (1.8–2.2)
1,000 handlers of 100 ms (records/s)                         9,200 (8,600–9,400)
1,000 handlers of 100 ms, Zipf keys (records/s)              1,300 (1,000–1,400)
Consume 10 partitions (records/s)                5,600,000 (4,100,000–8,000,000)
Consume 1,000 partitions (records/s)             1,300,000 (1,200,000–2,100,000)
Produce bursts, unsampled trace (CPU µs/record)                       14 (14–25)
Produce bursts, sampled trace (CPU µs/record)                        81 (72–120)
===============================================  ===============================  =====  ==========================  ================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end resources

.. begin offset_records

=========================================================  ============  =============  ==========
\                                                                  kiel       baseline       ratio
=========================================================  ============  =============  ==========
Offset records, consuming 500 records/s from 6 partitions  60 records/s  1.2 records/s  50 (49–50)
=========================================================  ============  =============  ==========

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end offset_records

.. begin avro

=======================  =====  ========  =====================
\                         kiel  baseline                  ratio
=======================  =====  ========  =====================
Produce dicts            27 µs     29 µs   0.93 (0.76–1.1), tie
Consume dicts            11 µs     29 µs       0.37 (0.31–0.50)
Produce pydantic models  31 µs     31 µs  1.003 (0.95–1.5), tie
Consume pydantic models  18 µs     42 µs       0.42 (0.39–0.49)
=======================  =====  ========  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end avro

.. begin share_group

=====================================  ===================  =================  ================
\                                                     kiel           baseline             ratio
=====================================  ===================  =================  ================
limit 10: throughput                       3,800 records/s    1,700 records/s     2.2 (1.8–2.4)
limit 10: CPU time per record                        51 µs              29 µs     1.7 (1.4–2.1)
limit 10: CPU time against the floor                 51 µs              33 µs     1.6 (1.1–3.1)
limit 100: throughput                    100,000 records/s   17,000 records/s     6.1 (5.9–6.6)
limit 100: CPU time per record                      4.1 µs             5.4 µs  0.76 (0.72–0.88)
limit 100: CPU time against the floor               2.9 µs             1.8 µs     1.6 (1.5–2.0)
limit 500: throughput                    590,000 records/s  170,000 records/s     3.4 (2.8–4.1)
limit 500: CPU time per record                     0.77 µs             1.4 µs  0.55 (0.48–0.67)
limit 2,000: throughput                1,300,000 records/s  420,000 records/s     3.2 (2.8–4.2)
limit 2,000: CPU time per record                   0.52 µs             1.6 µs  0.32 (0.25–0.36)
=====================================  ===================  =================  ================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end share_group

.. begin browser_streams

===================================================  ======  ========  =====================
\                                                      kiel  baseline                  ratio
===================================================  ======  ========  =====================
SSE, 1,000 pages: CPU time                            35 µs     41 µs   0.86 (0.69–1.1), tie
SSE, 1,000 pages: p99 delay                           44 ms     47 ms       0.94 (0.31–0.99)
SSE, 5,000 pages: CPU time                            36 µs     50 µs       0.72 (0.61–0.87)
SSE, 5,000 pages: p99 delay                          190 ms    380 ms       0.50 (0.40–0.85)
WebSocket, 1,000 pages: CPU time                      33 µs     51 µs       0.66 (0.54–0.81)
WebSocket, 1,000 pages: p99 delay                     39 ms    120 ms       0.34 (0.28–0.95)
WebSocket, 5,000 pages: CPU time                      32 µs     79 µs       0.40 (0.29–0.45)
WebSocket, 5,000 pages: p99 delay                    130 ms    460 ms       0.28 (0.22–0.34)
SSE, 1,000 resuming pages: longest live delay        390 ms    330 ms        1.2 (1.024–1.5)
SSE, 1,000 new pages: longest live delay             360 ms    220 ms        1.6 (1.013–1.7)
WebSocket, 1,000 resuming pages: longest live delay  410 ms    410 ms  1.011 (0.77–1.3), tie
WebSocket, 1,000 new pages: longest live delay       530 ms    550 ms   0.96 (0.70–1.2), tie
===================================================  ======  ========  =====================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

.. end browser_streams

.. begin broker_faults

===========================================================  =====  ========  ========
\                                                             kiel  baseline     ratio
===========================================================  =====  ========  ========
Dead host, longest wait; aiokafka                             30 s      80 s  0.38 [1]
Dead host, longest wait; confluent-kafka                      30 s      61 s  0.49 [1]
Dead host with fast_failover, longest wait; leader election  9.2 s     8.6 s   1.1 [1]
Slow broker, longest wait; aiokafka                           12 s     5.9 s   2.0 [1]
Slow broker, longest wait; confluent-kafka                    12 s      27 s  0.44 [1]
Slow broker, median wait; aiokafka                           4.8 s     4.5 s   1.1 [1]
Slow broker, median wait; confluent-kafka                    4.8 s      18 s  0.27 [1]
===========================================================  =====  ========  ========

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end broker_faults

.. begin outage_recovery

==================================================  =======  ========  =========================
\                                                      kiel  baseline                      ratio
==================================================  =======  ========  =========================
Awaited produce, 100 requests/s; aiokafka           0.053 s   0.059 s       0.89 (0.86–0.98) [1]
Awaited produce, 100 requests/s; confluent-kafka    0.053 s   0.069 s       0.77 (0.64–0.99) [1]
Produce and flush, 100 requests/s; aiokafka         0.097 s    0.12 s   0.80 (0.73–1.3), tie [1]
Produce and flush, 100 requests/s; confluent-kafka  0.097 s    0.13 s       0.73 (0.73–0.83) [1]
Awaited produce, 500 requests/s; aiokafka            0.16 s    0.86 s       0.19 (0.15–0.74) [1]
Awaited produce, 500 requests/s; confluent-kafka      1.1 s     1.1 s  1.019 (0.84–1.1), tie [1]
Produce and flush, 500 requests/s; aiokafka          0.89 s     2.0 s       0.44 (0.43–0.49) [1]
Produce and flush, 500 requests/s; confluent-kafka    1.1 s     1.9 s   0.58 (0.49–1.1), tie [1]
==================================================  =======  ========  =========================

Measured on 2027-01-02 with kiel 0.15.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end outage_recovery

.. begin python27

========================================================  ========  ========  =====================
\                                                             kiel  baseline                  ratio
========================================================  ========  ========  =====================
Kafka 0.9, snappy, batches of 1; kiel 0.9.3 [1]              78 µs     84 µs   0.93 (0.64–1.1), tie
Kafka 0.9, snappy, batches of 100; kiel 0.9.3 [1]            52 µs     82 µs       0.64 (0.50–0.90)
Kafka 0.9, snappy, live at 100 records/s; kiel 0.9.3 [1]  3,500 µs  2,100 µs          1.6 (1.4–1.8)
Kafka 4.4.0, batches of 1; kafka-python [1]                  73 µs     72 µs  1.004 (0.61–1.4), tie
Kafka 4.4.0, batches of 100; kafka-python [1]                32 µs     45 µs   0.71 (0.59–1.4), tie
Kafka 4.4.0, live at 100 records/s; kafka-python [1]      2,900 µs  2,400 µs          1.2 (1.1–1.2)
========================================================  ========  ========  =====================

Measured on 2027-01-01 with kiel 0.14.0, fastavro 1.15.0.

[1] The clients ran on Python 2.7.18 (no PGO), with tornado 5.1.1, kazoo 2.9.0, python-snappy 0.6.0, crc32c 2.2.post0, kafka-python 2.0.6.

.. end python27

.. begin shop

====================================  ===================  ============  ==========================
\                                                    kiel      baseline                       ratio
====================================  ===================  ============  ==========================
CPU time per order, 30 orders/s                    8.9 ms        7.7 ms               1.2 (1.1–1.2)
Order to invoice (p50), 30 orders/s                 11 ms         10 ms               1.1 (1.1–1.2)
CPU time per order, 100 orders/s                   5.5 ms        5.1 ms               1.1 (1.1–1.1)
Order to invoice (p50), 100 orders/s                37 ms         35 ms             1.1 (1.029–1.1)
Highest arrival rate                         400 orders/s  430 orders/s    0.94 (0.88–1.1), tie [1]
Catch-up, 100 orders/s                             0.64 s        0.65 s  0.98 (0.98–1.000), tie [1]
Catch-up on Python 2.7, 50 orders/s   1.1 (1.1–1.2) s [1]
====================================  ===================  ============  ==========================

Measured on 2027-01-02 with kiel 0.15.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end shop
