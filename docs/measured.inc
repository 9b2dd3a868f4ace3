.. begin machine

Environment: compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===============================  =====================  =====  =======  =====================
\                                              setting  tuned  default                  ratio
===============================  =====================  =====  =======  =====================
500 records/s (CPU µs/record)    ``fetch_interval_ms``    260    1,000       0.25 (0.25–0.31)
500 records/s (CPU µs/record)            ``min_bytes``    140    1,000       0.14 (0.13–0.16)
5,000 records/s (CPU µs/record)  ``fetch_interval_ms``     36      110       0.32 (0.27–0.40)
5,000 records/s (CPU µs/record)          ``min_bytes``     31      110       0.27 (0.24–0.36)
500 records/s (p50 ms)           ``fetch_interval_ms``     13      1.5           8.9 (2.8–11)
500 records/s (p50 ms)                   ``min_bytes``     29      1.5            20 (5.5–24)
5,000 records/s (p50 ms)         ``fetch_interval_ms``     19      5.3          3.6 (2.4–4.3)
5,000 records/s (p50 ms)                 ``min_bytes``     20      5.3          3.8 (2.7–4.8)
500 records/s (p99 ms)           ``fetch_interval_ms``     25      7.2           3.4 (1.8–13)
500 records/s (p99 ms)                   ``min_bytes``     55      7.2           7.6 (3.5–24)
5,000 records/s (p99 ms)         ``fetch_interval_ms``     31       18          1.7 (1.2–2.8)
5,000 records/s (p99 ms)                 ``min_bytes``     35       18          2.0 (1.5–3.1)
Idle group member (CPU ms/s)     ``fetch_interval_ms``    3.1      3.1  1.011 (0.95–1.1), tie
Idle group member (CPU ms/s)             ``min_bytes``     17      3.0          5.8 (5.3–6.1)
===============================  =====================  =====  =======  =====================

Measured on 2027-01-02 with kiel 0.16.0.

.. end tuning

.. begin summary

=============================================================  ====  ======================================  ===============
Lower is better                                                kiel                                aiokafka  confluent-kafka
=============================================================  ====  ======================================  ===============
p99 event-loop lag while a web server consumes a backlog (ms)   4.4  190, or 16 with ``sleep(0)`` per batch    8.5 (asyncio)
CPU time per record in a JSON backlog (µs)                      9.6                                      17
CPU time per record, caught up at 500 records/s (µs)            940                             1,100 (tie)   200 (blocking)
Longest ``produce()`` when a broker's host dies (s) [1]          30                                      40               61
=============================================================  ====  ======================================  ===============

The figures are medians, measured with kiel 0.16.0.

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end summary

.. begin consume-loop

======================================  =======  ======  ============  ================
\                                          kiel   other  other client             ratio
======================================  =======  ======  ============  ================
GroupedConsumer (records/s)              90,000  59,000      aiokafka     1.5 (1.5–1.9)
ManagedConsumer (records/s)             120,000  70,000      aiokafka     1.7 (1.2–3.1)
consume_until_closed() (records/s)       80,000  60,000      aiokafka     1.3 (1.2–1.8)
GroupedConsumer (CPU µs/record)              11      17      aiokafka  0.66 (0.52–0.68)
ManagedConsumer (CPU µs/record)             8.4      14      aiokafka  0.58 (0.32–0.80)
consume_until_closed() (CPU µs/record)       13      17      aiokafka  0.75 (0.55–0.84)
======================================  =======  ======  ============  ================

Measured on 2027-01-02 with kiel 0.16.0.

.. end consume-loop

.. begin live

=======================================================  =====  =====  ==========================  ======================
\                                                         kiel  other                other client                   ratio
=======================================================  =====  =====  ==========================  ======================
500 records/s (CPU µs/record)                              940  1,100                    aiokafka  0.86 (0.73–1.022), tie
\                                                          840    190  confluent-kafka (blocking)           4.4 (4.0–5.1)
\                                                          840    450                       floor           1.9 (1.8–2.1)
5,000 records/s (CPU µs/record)                            120    120                    aiokafka   1.011 (0.93–1.1), tie
\                                                          100     43  confluent-kafka (blocking)           2.3 (2.2–2.6)
\                                                          130     87                       floor           1.5 (1.4–1.9)
500 records/s, consume_until_closed() (CPU µs/record)    1,200  1,100                    aiokafka   1.043 (0.99–1.1), tie
5,000 records/s, consume_until_closed() (CPU µs/record)    140    120                    aiokafka           1.2 (1.1–1.2)
500 records/s (p50 ms)                                     1.4    1.9                    aiokafka  0.76 (0.59–1.019), tie
\                                                          2.0    1.3  confluent-kafka (blocking)           1.5 (1.2–2.5)
\                                                          1.5    1.2                       floor         1.3 (1.047–1.7)
5,000 records/s (p50 ms)                                   3.9    3.5                    aiokafka     1.1 (0.96–1.3), tie
\                                                          3.9    2.1  confluent-kafka (blocking)           1.9 (1.6–2.3)
\                                                          4.7    3.5                       floor         1.3 (1.020–1.5)
500 records/s, consume_until_closed() (p50 ms)             2.9    2.4                    aiokafka         1.2 (1.013–1.3)
5,000 records/s, consume_until_closed() (p50 ms)           7.4    5.4                    aiokafka           1.4 (1.2–1.9)
500 records/s (p99 ms)                                      16     10  confluent-kafka (blocking)           1.5 (1.1–3.4)
\                                                          7.7    6.5                       floor           1.2 (1.1–3.1)
500 records/s, consume_until_closed() (p99 ms)             5.3    3.9                    aiokafka     1.4 (0.54–1.5), tie
=======================================================  =====  =====  ==========================  ======================

Measured on 2027-01-02 with kiel 0.16.0.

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
Produce and await one at a time [2]     340    490                    aiokafka        0.70 (0.67–0.75)
\                                       400    690   confluent-kafka (asyncio)        0.58 (0.52–0.78)
\                                       400    270    confluent-kafka (thread)           1.5 (1.4–1.6)
\                                       400    150  confluent-kafka (blocking)           2.6 (2.4–3.2)
Produce transactions of ten             190    240                    aiokafka    0.78 (0.54–1.1), tie
\                                       190    250   confluent-kafka (asyncio)    0.77 (0.62–1.2), tie
\                                       190    120  confluent-kafka (blocking)           1.6 (1.4–2.5)
=====================================  ====  =====  ==========================  ======================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-01 with kiel 0.14.0, fastavro 1.15.0.

[2] Measured on 2027-01-02 with kiel 0.16.0.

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

=============================================  ====  =====  ==========================  ======================
\                                              kiel  other                other client                   ratio
=============================================  ====  =====  ==========================  ======================
Produce and await one at a time (p50)          0.48   0.64                    aiokafka        0.76 (0.75–0.90)
\                                              0.65   0.79   confluent-kafka (asyncio)    0.82 (0.75–1.2), tie
\                                              0.48   0.35    confluent-kafka (thread)           1.4 (1.3–1.4)
\                                              0.61   0.32  confluent-kafka (blocking)           1.9 (1.7–2.4)
Produce and consume 200 records/s (p50)         1.5    1.6                    aiokafka  0.93 (0.89–1.008), tie
\                                               1.7    1.4   confluent-kafka (asyncio)           1.2 (1.1–1.3)
Produce 500 records/s over a 20 ms link (p50)    25     33                    aiokafka        0.77 (0.76–0.79)
\                                                25     32  confluent-kafka (blocking)        0.78 (0.76–0.80)
Consume in a web server (event-loop lag, p99)   4.4    6.5                   kiel-pure        0.68 (0.59–0.83)
\                                               4.6    210                    aiokafka     0.022 (0.014–0.029)
\                                               4.3     16         aiokafka (yielding)        0.28 (0.26–0.28)
\                                               4.3    8.2   confluent-kafka (asyncio)        0.53 (0.32–0.58)
Consume in a web server (HTTP response, p99)    6.2     13                   kiel-pure        0.48 (0.42–0.66)
\                                               6.0    230                    aiokafka     0.026 (0.021–0.039)
\                                               6.0     23         aiokafka (yielding)        0.26 (0.24–0.28)
\                                               7.9     19   confluent-kafka (asyncio)        0.41 (0.25–0.51)
=============================================  ====  =====  ==========================  ======================

Measured on 2027-01-02 with kiel 0.16.0.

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
Idle group member (CPU ms/s) [1]                                             3.2    3.9                    aiokafka  0.83 (0.81–0.90)
\                                                                            3.2    1.6   confluent-kafka (asyncio)     2.0 (2.0–2.2)
1,000 handlers of 100 ms (records/s)                         9,200 (8,600–9,400)
1,000 handlers of 100 ms, Zipf keys (records/s)              1,300 (1,000–1,400)
Consume 10 partitions (records/s)                5,600,000 (4,100,000–8,000,000)
Consume 1,000 partitions (records/s)             1,300,000 (1,200,000–2,100,000)
Produce bursts, unsampled trace (CPU µs/record)                       14 (14–25)
Produce bursts, sampled trace (CPU µs/record)                        81 (72–120)
===============================================  ===============================  =====  ==========================  ================

Measured on 2027-01-01 with kiel 0.13.0, fastavro 1.15.0.

[1] Measured on 2027-01-02 with kiel 0.16.0.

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
Dead host, longest wait; aiokafka                             30 s      40 s  0.75 [1]
Dead host, longest wait; confluent-kafka                      30 s      61 s  0.49 [1]
Dead host with fast_failover, longest wait; leader election  8.6 s     8.1 s   1.1 [1]
Slow broker, longest wait; aiokafka                           12 s     5.9 s   2.0 [1]
Slow broker, longest wait; confluent-kafka                    12 s      27 s  0.44 [1]
Slow broker, median wait; aiokafka                           4.8 s     4.5 s   1.1 [1]
Slow broker, median wait; confluent-kafka                    4.8 s      18 s  0.27 [1]
===========================================================  =====  ========  ========

Measured on 2027-01-02 with kiel 0.16.0.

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
