.. begin machine

Environment: compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===============================  =====================  =====  =======  =======================
\                                              setting  tuned  default                    ratio
===============================  =====================  =====  =======  =======================
500 records/s (CPU µs/record)    ``fetch_interval_ms``    250    1,000         0.24 (0.23–0.27)
500 records/s (CPU µs/record)            ``min_bytes``    140    1,000         0.13 (0.13–0.15)
5,000 records/s (CPU µs/record)  ``fetch_interval_ms``     37      120         0.31 (0.28–0.37)
5,000 records/s (CPU µs/record)          ``min_bytes``     29      110         0.26 (0.23–0.38)
500 records/s (p50 ms)           ``fetch_interval_ms``     14      1.8             7.8 (5.0–11)
500 records/s (p50 ms)                   ``min_bytes``     30      1.8               17 (11–24)
5,000 records/s (p50 ms)         ``fetch_interval_ms``     17      5.2            3.3 (2.4–4.2)
5,000 records/s (p50 ms)                 ``min_bytes``     19      5.2            3.7 (3.2–4.7)
500 records/s (p99 ms)                   ``min_bytes``     56      6.2             9.1 (1.2–15)
5,000 records/s (p99 ms)         ``fetch_interval_ms``     32       14            2.2 (1.6–3.1)
5,000 records/s (p99 ms)                 ``min_bytes``     36       14            2.5 (1.7–3.4)
Idle group member (CPU ms/s)     ``fetch_interval_ms``    2.9      2.8  1.015 (0.90–1.039), tie
Idle group member (CPU ms/s)             ``min_bytes``     14      3.1            4.7 (4.5–5.5)
===============================  =====================  =====  =======  =======================

Measured on 2027-01-03 with kiel 0.16.0.

.. end tuning

.. begin summary

=============================================================  ====  ======================================  ===============
Lower is better                                                kiel                                aiokafka  confluent-kafka
=============================================================  ====  ======================================  ===============
p99 event-loop lag while a web server consumes a backlog (ms)   4.4  180, or 16 with ``sleep(0)`` per batch    7.0 (asyncio)
CPU time per record in a JSON backlog (µs)                      9.6                                      17
CPU time per record, caught up at 500 records/s (µs)            960                                   1,100   190 (blocking)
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

=======================================================  =====  =====  ==========================  =====================
\                                                         kiel  other                other client                  ratio
=======================================================  =====  =====  ==========================  =====================
500 records/s (CPU µs/record)                              960  1,100                    aiokafka       0.91 (0.78–0.96)
\                                                        1,000    220  confluent-kafka (blocking)          4.7 (4.0–5.4)
\                                                        1,000    520                       floor          2.0 (1.8–2.2)
5,000 records/s (CPU µs/record)                            120    120                    aiokafka  1.019 (0.81–1.1), tie
\                                                          120     51  confluent-kafka (blocking)          2.3 (1.7–2.5)
\                                                          120     76                       floor          1.6 (1.3–1.7)
500 records/s, consume_until_closed() (CPU µs/record)      890    900                    aiokafka  0.997 (0.98–1.1), tie
5,000 records/s, consume_until_closed() (CPU µs/record)     81     74                    aiokafka          1.1 (1.1–1.2)
500 records/s (p50 ms)                                     2.6    2.9                    aiokafka   0.91 (0.80–1.1), tie
\                                                          2.6    1.6  confluent-kafka (blocking)          1.6 (1.3–1.8)
\                                                          1.5    1.1                       floor          1.3 (1.1–1.8)
5,000 records/s (p50 ms)                                   5.2    4.5                    aiokafka    1.2 (0.94–1.7), tie
\                                                          5.8    3.0  confluent-kafka (blocking)          1.9 (1.5–2.9)
\                                                          5.2    3.8                       floor          1.4 (1.1–1.8)
500 records/s, consume_until_closed() (p50 ms)             1.3    1.0                    aiokafka          1.3 (1.1–2.6)
5,000 records/s, consume_until_closed() (p50 ms)           4.6    3.5                    aiokafka   1.3 (0.995–1.6), tie
5,000 records/s (p99 ms)                                   9.9    6.7                       floor          1.5 (1.3–2.3)
5,000 records/s, consume_until_closed() (p99 ms)            12    7.8                    aiokafka          1.5 (1.3–1.8)
=======================================================  =====  =====  ==========================  =====================

Measured on 2027-01-03 with kiel 0.16.0.

.. end live

.. begin service-cpu

=====================================  ====  =====  ==========================  ======================
\                                      kiel  other                other client                   ratio
=====================================  ====  =====  ==========================  ======================
Consume batches                         8.2     31                   kiel-pure        0.27 (0.26–0.33)
\                                        15     24                    aiokafka        0.61 (0.57–0.68)
\                                       8.0    8.7   confluent-kafka (asyncio)    0.92 (0.82–1.2), tie
\                                        10    8.2  confluent-kafka (blocking)     1.2 (0.72–1.6), tie
Consume single records                   14     18                    aiokafka  0.79 (0.72–1.044), tie
\                                        19    360   confluent-kafka (asyncio)     0.052 (0.036–0.077)
\                                        16    9.1  confluent-kafka (blocking)           1.7 (1.5–1.9)
Run a handler per record                 34     26                    aiokafka           1.3 (1.2–1.9)
\                                        36     22   confluent-kafka (asyncio)           1.6 (1.1–1.9)
\                                        36    9.1  confluent-kafka (blocking)           3.9 (2.9–4.2)
Run 100 handlers that each await 1 ms    95     63                    aiokafka           1.5 (1.3–1.6)
\                                        95     62   confluent-kafka (asyncio)           1.5 (1.2–1.7)
Produce bursts of 1,000                  11     26                   kiel-pure        0.43 (0.41–0.46)
\                                        11     28                    aiokafka        0.40 (0.35–0.57)
\                                        17     26   confluent-kafka (asyncio)        0.66 (0.60–0.73)
\                                        13     54    confluent-kafka (thread)        0.23 (0.20–0.31)
\                                        11    5.8  confluent-kafka (blocking)           1.9 (1.8–2.1)
Produce from 50 tasks that each await    20     40                    aiokafka        0.49 (0.47–0.54)
\                                        20     49    confluent-kafka (thread)        0.40 (0.36–0.46)
Produce and await one at a time         300    440                    aiokafka        0.70 (0.63–0.75)
\                                       440    760   confluent-kafka (asyncio)        0.58 (0.48–0.73)
\                                       310    210    confluent-kafka (thread)           1.5 (1.2–1.6)
\                                       300    110  confluent-kafka (blocking)           2.9 (2.4–3.2)
Produce transactions of ten             220    320                    aiokafka        0.67 (0.62–0.78)
\                                       220    320   confluent-kafka (asyncio)        0.68 (0.59–0.74)
\                                       190    120  confluent-kafka (blocking)           1.6 (1.5–1.8)
=====================================  ====  =====  ==========================  ======================

Measured on 2027-01-03 with kiel 0.16.0.

.. end service-cpu

.. begin bulk

=====================================  =========  =======  ==========================  ====================
\                                           kiel    other                other client                 ratio
=====================================  =========  =======  ==========================  ====================
Consume                                3,400,000  400,000                   kiel-pure          8.4 (6.7–13)
\                                      2,500,000  340,000                    aiokafka         7.3 (6.9–7.8)
\                                      3,600,000  700,000   confluent-kafka (asyncio)         5.2 (4.9–6.3)
\                                      2,500,000  530,000  confluent-kafka (blocking)         4.7 (4.0–4.9)
\                                      3,600,000   99,000                kafka-python            37 (27–41)
Consume 1 KiB values                     370,000  390,000  confluent-kafka (blocking)  0.95 (0.60–1.9), tie
Consume batches of one                 2,100,000   83,000                   kiel-pure            25 (19–34)
\                                      1,300,000  190,000                    aiokafka         6.5 (6.0–9.9)
\                                      2,000,000  570,000  confluent-kafka (blocking)         3.4 (2.7–4.2)
Consume transactions of one            1,500,000  410,000  confluent-kafka (blocking)         3.7 (3.5–4.6)
Consume JSON                             340,000  110,000                    aiokafka         3.0 (1.9–3.2)
\                                        340,000  160,000  confluent-kafka (blocking)         2.1 (1.5–2.5)
Consume gzip                           1,500,000  330,000  confluent-kafka (blocking)         4.6 (3.7–5.0)
Consume snappy                         2,900,000  670,000  confluent-kafka (blocking)         4.3 (3.9–4.6)
Consume lz4                            2,400,000  590,000  confluent-kafka (blocking)         4.0 (3.8–4.9)
Consume zstd                           2,600,000  730,000  confluent-kafka (blocking)         3.5 (2.5–3.8)
Consume over TLS                       2,000,000  740,000  confluent-kafka (blocking)         2.8 (2.3–3.0)
Consume over a 20 ms link              1,100,000  600,000  confluent-kafka (blocking)         1.9 (1.4–2.0)
Produce                                  660,000  280,000                   kiel-pure         2.4 (2.2–2.9)
\                                        660,000   55,000                    aiokafka            12 (12–19)
\                                      1,000,000  650,000  confluent-kafka (blocking)         1.6 (1.1–1.9)
\                                        660,000   21,000                kafka-python            32 (29–42)
Produce over TLS                         850,000  520,000  confluent-kafka (blocking)   1.6 (0.90–2.7), tie
Produce 1 kB values over a 20 ms link     97,000   30,000                    aiokafka         3.2 (3.0–3.3)
\                                         97,000   36,000  confluent-kafka (blocking)         2.7 (2.5–2.8)
Produce transactions of 10,000           740,000  460,000  confluent-kafka (blocking)         1.6 (1.2–2.4)
=====================================  =========  =======  ==========================  ====================

Measured on 2027-01-03 with kiel 0.16.0.

.. end bulk

.. begin latency

=============================================  ====  =====  ==========================  ======================
\                                              kiel  other                other client                   ratio
=============================================  ====  =====  ==========================  ======================
Produce and await one at a time (p50)          0.44   0.61                    aiokafka        0.73 (0.67–0.77)
\                                              0.45   0.60   confluent-kafka (asyncio)  0.74 (0.69–1.048), tie
\                                              0.45   0.33    confluent-kafka (thread)           1.3 (1.1–1.5)
\                                              0.45   0.21  confluent-kafka (blocking)           2.1 (1.7–2.6)
Produce and consume 200 records/s (p50)         1.1    1.2                    aiokafka        0.87 (0.77–0.97)
\                                               1.2   0.99   confluent-kafka (asyncio)           1.2 (1.2–1.3)
Produce 500 records/s over a 20 ms link (p50)    24     32                    aiokafka        0.76 (0.76–0.79)
\                                                24     32  confluent-kafka (blocking)        0.77 (0.76–0.80)
Consume in a web server (event-loop lag, p99)   4.4    5.8                   kiel-pure        0.75 (0.70–0.81)
\                                               4.4    180                    aiokafka     0.024 (0.021–0.039)
\                                               3.9     16         aiokafka (yielding)        0.24 (0.16–0.37)
\                                               4.5    7.0   confluent-kafka (asyncio)        0.65 (0.40–0.72)
Consume in a web server (HTTP response, p99)    6.7     13                   kiel-pure        0.53 (0.47–0.81)
\                                               6.7    190                    aiokafka     0.036 (0.030–0.091)
\                                               6.1     22         aiokafka (yielding)        0.28 (0.20–0.53)
\                                               6.7     13   confluent-kafka (asyncio)        0.51 (0.26–0.75)
=============================================  ====  =====  ==========================  ======================

Measured on 2027-01-03 with kiel 0.16.0.

.. end latency

.. begin resources

===============================================  ===============================  =====  ==========================  ================
\                                                                           kiel  other                other client             ratio
===============================================  ===============================  =====  ==========================  ================
Import the client (ms)                                                       140     90                    aiokafka     1.6 (1.1–1.7)
\                                                                            140    8.5  confluent-kafka (blocking)        17 (16–19)
Consume (peak MiB)                                                            43     57                   kiel-pure  0.75 (0.74–0.76)
\                                                                             43     46                    aiokafka  0.93 (0.82–0.94)
\                                                                             43     91   confluent-kafka (asyncio)  0.48 (0.45–0.49)
\                                                                             43     87  confluent-kafka (blocking)  0.49 (0.48–0.50)
\                                                                             43     66                kafka-python  0.65 (0.62–0.66)
Idle group member (CPU ms/s)                                                 2.8    3.3                    aiokafka  0.87 (0.83–0.90)
\                                                                            2.7    1.3   confluent-kafka (asyncio)     2.1 (2.0–2.2)
1,000 handlers of 100 ms (records/s)                         9,600 (9,100–9,600)
1,000 handlers of 100 ms, Zipf keys (records/s)              1,300 (1,200–1,400)
Consume 10 partitions (records/s)                4,800,000 (3,400,000–5,300,000)
Consume 1,000 partitions (records/s)             1,700,000 (1,400,000–2,000,000)
Produce bursts, unsampled trace (CPU µs/record)                       27 (18–32)
Produce bursts, sampled trace (CPU µs/record)                       120 (95–160)
===============================================  ===============================  =====  ==========================  ================

Measured on 2027-01-03 with kiel 0.16.0.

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
