.. begin machine

Measured on 2027-01-01 with kiel 0.13.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.15.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===============================  =====================  =====  =======  ======================
\                                              setting  tuned  default                   ratio
===============================  =====================  =====  =======  ======================
500 records/s (CPU µs/record)    ``fetch_interval_ms``    140      470        0.30 (0.29–0.46)
500 records/s (CPU µs/record)            ``min_bytes``     83      470        0.18 (0.16–0.21)
5,000 records/s (CPU µs/record)  ``fetch_interval_ms``     24      110        0.21 (0.17–0.27)
5,000 records/s (CPU µs/record)          ``min_bytes``     20      110        0.18 (0.14–0.24)
500 records/s (p50 ms)           ``fetch_interval_ms``     13      1.0              13 (12–19)
500 records/s (p50 ms)                   ``min_bytes``     29      1.0              28 (25–40)
5,000 records/s (p50 ms)         ``fetch_interval_ms``     14      1.8           8.2 (3.2–8.6)
5,000 records/s (p50 ms)                 ``min_bytes``     17      1.8           9.5 (3.7–9.5)
500 records/s (p99 ms)           ``fetch_interval_ms``     24      2.5            9.6 (5.0–18)
500 records/s (p99 ms)                   ``min_bytes``     55      2.5              22 (11–42)
5,000 records/s (p99 ms)         ``fetch_interval_ms``     25      4.4            5.6 (2.7–12)
5,000 records/s (p99 ms)                 ``min_bytes``     29      4.4           6.5 (2.5–6.9)
Idle group member (CPU ms/s)     ``fetch_interval_ms``    4.0      4.1  0.97 (0.93–1.022), tie
Idle group member (CPU ms/s)             ``min_bytes``     20      4.1           4.8 (4.5–5.2)
===============================  =====================  =====  =======  ======================

.. end tuning

.. begin consume-loop

===============================  =======  =======  ============  ================
\                                   kiel    other  other client             ratio
===============================  =======  =======  ============  ================
GroupedConsumer (records/s)      210,000  140,000      aiokafka     1.6 (1.4–1.9)
ManagedConsumer (records/s)      180,000  120,000      aiokafka     1.5 (1.4–1.6)
GroupedConsumer (CPU µs/record)      4.7      7.3      aiokafka  0.64 (0.53–0.71)
ManagedConsumer (CPU µs/record)      5.6      8.2      aiokafka  0.68 (0.61–0.72)
===============================  =======  =======  ============  ================

.. end consume-loop

.. begin live

===============================  ====  =====  ==========================  =======================
\                                kiel  other                other client                    ratio
===============================  ====  =====  ==========================  =======================
500 records/s (CPU µs/record)     520    590                    aiokafka         0.88 (0.78–0.90)
\                                 520    140  confluent-kafka (blocking)            3.8 (3.0–4.5)
\                                 650    320                       floor            2.0 (1.4–2.7)
5,000 records/s (CPU µs/record)   110    110                    aiokafka  1.026 (0.81–1.041), tie
\                                 110     51  confluent-kafka (blocking)            2.3 (1.7–2.4)
\                                 110     74                       floor            1.5 (1.1–1.6)
500 records/s (p50 ms)           0.73   0.81                    aiokafka     0.89 (0.82–1.1), tie
\                                 1.0   0.76  confluent-kafka (blocking)          1.3 (1.044–1.5)
\                                 1.0   0.74                       floor      1.4 (0.82–1.6), tie
5,000 records/s (p50 ms)          1.8    1.8                    aiokafka     0.96 (0.82–1.6), tie
\                                 1.8    1.2  confluent-kafka (blocking)      1.5 (0.85–3.9), tie
\                                 1.8    1.4                       floor      1.3 (0.98–2.7), tie
500 records/s (p99 ms)            1.9    2.4                    aiokafka     0.78 (0.71–1.2), tie
\                                 1.3    1.3  confluent-kafka (blocking)     0.95 (0.90–1.5), tie
\                                 2.5    1.8                       floor      1.4 (0.74–1.5), tie
===============================  ====  =====  ==========================  =======================

.. end live

.. begin service-cpu

=====================================  ====  =====  ==========================  ===================
\                                      kiel  other                other client                ratio
=====================================  ====  =====  ==========================  ===================
Consume batches                         5.2     25                   kiel-pure     0.21 (0.18–0.24)
\                                       5.0    7.9                    aiokafka     0.63 (0.54–0.67)
\                                       5.0    4.5   confluent-kafka (asyncio)  1.1 (0.74–1.5), tie
\                                       5.2    3.5  confluent-kafka (blocking)      1.5 (1.004–1.7)
Consume single records                  6.8    9.8                    aiokafka     0.70 (0.63–0.72)
\                                       6.4    140   confluent-kafka (asyncio)  0.047 (0.035–0.053)
\                                       6.4    4.1  confluent-kafka (blocking)        1.6 (1.5–1.7)
Run a handler per record                 17     13                    aiokafka        1.3 (1.1–1.5)
\                                        17     12   confluent-kafka (asyncio)        1.5 (1.4–1.7)
\                                        17    5.0  confluent-kafka (blocking)        3.5 (3.1–4.2)
Run 100 handlers that each await 1 ms    31     25                    aiokafka        1.2 (1.1–1.4)
\                                        28     21   confluent-kafka (asyncio)        1.4 (1.1–1.8)
Produce bursts of 1,000                 8.8     19                   kiel-pure     0.47 (0.31–0.50)
\                                       9.3     23                    aiokafka     0.40 (0.36–0.42)
\                                       9.3     14   confluent-kafka (asyncio)     0.66 (0.45–0.78)
\                                       9.3     37    confluent-kafka (thread)     0.25 (0.20–0.28)
\                                       9.3    5.8  confluent-kafka (blocking)        1.6 (1.2–1.6)
Produce from 50 tasks that each await    14     27                    aiokafka     0.49 (0.44–0.85)
\                                        13     31    confluent-kafka (thread)     0.44 (0.36–0.53)
Produce and await one at a time         190    270                    aiokafka     0.73 (0.70–0.74)
\                                       190    310   confluent-kafka (asyncio)     0.62 (0.56–0.63)
\                                       190    130    confluent-kafka (thread)  1.5 (0.96–1.5), tie
\                                       200     78  confluent-kafka (blocking)        2.6 (2.0–2.6)
Produce transactions of ten             160    240                    aiokafka     0.67 (0.53–0.81)
\                                       120    180   confluent-kafka (asyncio)     0.67 (0.57–0.97)
\                                       160    110  confluent-kafka (blocking)        1.4 (1.3–2.0)
=====================================  ====  =====  ==========================  ===================

.. end service-cpu

.. begin bulk

=====================================  =========  =========  ==========================  ===============
\                                           kiel      other                other client            ratio
=====================================  =========  =========  ==========================  ===============
Consume                                8,400,000    870,000                   kiel-pure     9.7 (7.3–10)
\                                      8,400,000    700,000                    aiokafka      12 (9.2–13)
\                                      8,400,000  1,300,000   confluent-kafka (asyncio)    6.2 (5.3–7.0)
\                                      8,400,000  1,600,000  confluent-kafka (blocking)    5.1 (4.0–8.5)
\                                      9,000,000    190,000                kafka-python       48 (41–50)
Consume batches of one                 4,400,000     68,000                   kiel-pure       65 (54–73)
\                                      4,400,000    490,000                    aiokafka    8.9 (7.9–9.8)
\                                      4,400,000  1,500,000  confluent-kafka (blocking)    3.0 (2.8–5.2)
Consume transactions of one            2,800,000    810,000  confluent-kafka (blocking)    3.5 (3.2–5.8)
Consume JSON                             980,000    240,000                    aiokafka    4.1 (3.2–5.6)
\                                        980,000    370,000  confluent-kafka (blocking)    2.7 (2.2–2.8)
Consume gzip                           3,400,000    620,000  confluent-kafka (blocking)    5.4 (5.2–5.7)
Consume snappy                         5,500,000  1,600,000  confluent-kafka (blocking)    3.5 (3.2–5.7)
Consume lz4                            6,700,000  1,700,000  confluent-kafka (blocking)    4.0 (3.6–5.7)
Consume zstd                           5,300,000  1,600,000  confluent-kafka (blocking)    3.3 (2.7–5.5)
Consume over TLS                       3,700,000  1,700,000  confluent-kafka (blocking)    2.2 (1.6–2.8)
Consume over a 20 ms link              1,400,000  1,200,000  confluent-kafka (blocking)  1.1 (1.041–1.1)
Produce                                2,100,000    760,000                   kiel-pure    2.8 (2.1–3.2)
\                                      2,100,000    130,000                    aiokafka       16 (12–18)
\                                      2,100,000  1,100,000  confluent-kafka (blocking)    1.9 (1.5–2.0)
\                                      2,100,000     45,000                kafka-python       47 (42–56)
Produce over TLS                       1,700,000    900,000  confluent-kafka (blocking)    1.9 (1.6–2.7)
Produce 1 kB values over a 20 ms link    110,000     35,000                    aiokafka    3.0 (3.0–3.3)
\                                        110,000     37,000  confluent-kafka (blocking)    2.9 (2.7–3.3)
Produce transactions of 10,000           850,000    490,000  confluent-kafka (blocking)    1.7 (1.5–1.9)
=====================================  =========  =========  ==========================  ===============

.. end bulk

.. begin latency

=============================================  ====  =====  ==========================  =====================
\                                              kiel  other                other client                  ratio
=============================================  ====  =====  ==========================  =====================
Produce and await one at a time (p50)          0.29   0.38                    aiokafka       0.76 (0.68–0.79)
\                                              0.29   0.31   confluent-kafka (asyncio)       0.91 (0.88–0.94)
\                                              0.29   0.22    confluent-kafka (thread)    1.3 (0.90–1.3), tie
\                                              0.29   0.15  confluent-kafka (blocking)          2.0 (1.6–2.0)
Produce and consume 200 records/s (p50)         1.1    1.2                    aiokafka   0.93 (0.55–1.3), tie
\                                               1.5    1.4   confluent-kafka (asyncio)  1.036 (0.77–1.7), tie
Produce 500 records/s over a 20 ms link (p50)    25     32                    aiokafka       0.77 (0.75–0.81)
\                                                25     32  confluent-kafka (blocking)       0.78 (0.77–0.82)
Consume in a web server (event-loop lag, p99)   2.4    4.3                   kiel-pure       0.56 (0.32–0.68)
\                                               2.3     76                    aiokafka    0.030 (0.024–0.047)
\                                               1.6     10         aiokafka (yielding)       0.16 (0.16–0.25)
\                                               2.3    8.1   confluent-kafka (asyncio)       0.29 (0.25–0.39)
Consume in a web server (HTTP response, p99)    4.0    8.7                   kiel-pure       0.46 (0.34–0.67)
\                                               4.1     85                    aiokafka    0.048 (0.037–0.085)
\                                               4.4     23         aiokafka (yielding)       0.19 (0.17–0.27)
\                                               4.1     13   confluent-kafka (asyncio)       0.31 (0.24–0.37)
=============================================  ====  =====  ==========================  =====================

.. end latency

.. begin resources

===============================================  ===================================  =====  ==========================  ======================
\                                                                               kiel  other                other client                   ratio
===============================================  ===================================  =====  ==========================  ======================
Import the client (ms)                                                           120     54                    aiokafka       2.2 (1.8–3.1) [1]
\                                                                                170     11  confluent-kafka (blocking)          16 (16–16) [1]
Consume (peak MiB)                                                                42     46                   kiel-pure        0.92 (0.91–0.95)
\                                                                                 42     43                    aiokafka  0.97 (0.84–1.018), tie
\                                                                                 42     92   confluent-kafka (asyncio)        0.46 (0.45–0.46)
\                                                                                 42     89  confluent-kafka (blocking)        0.47 (0.46–0.48)
\                                                                                 42     67                kafka-python        0.63 (0.62–0.64)
Idle group member (CPU ms/s)                                                     2.9    3.4                    aiokafka        0.85 (0.80–0.86)
\                                                                                3.3    1.5   confluent-kafka (asyncio)           2.2 (2.0–2.3)
1,000 handlers of 100 ms (records/s)                         9,400 (9,300–9,700) [1]
1,000 handlers of 100 ms, Zipf keys (records/s)                1,200 (940–1,300) [1]
Consume 10 partitions (records/s)                6,600,000 (4,400,000–7,900,000) [1]
Consume 1,000 partitions (records/s)             2,200,000 (1,600,000–2,300,000) [1]
Produce bursts, unsampled trace (CPU µs/record)                       13 (13–18) [1]
Produce bursts, sampled trace (CPU µs/record)                         79 (71–90) [1]
===============================================  ===================================  =====  ==========================  ======================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end resources

.. begin offset_records

=========================================================  ============  =============  ==========
\                                                                  kiel       baseline       ratio
=========================================================  ============  =============  ==========
Offset records, consuming 500 records/s from 6 partitions  60 records/s  1.2 records/s  50 (49–50)
=========================================================  ============  =============  ==========

.. end offset_records

.. begin avro

=======================  ======  ========  =====================
\                          kiel  baseline                  ratio
=======================  ======  ========  =====================
Produce dicts             25 µs     25 µs  1.014 (0.92–1.1), tie
Consume dicts            9.5 µs     28 µs       0.34 (0.22–0.45)
Produce pydantic models   30 µs     29 µs  1.026 (0.72–1.1), tie
Consume pydantic models   18 µs     44 µs       0.41 (0.36–0.42)
=======================  ======  ========  =====================

.. end avro

.. begin share_group

================================  ===================  =================  ======================
\                                                kiel           baseline                   ratio
================================  ===================  =================  ======================
limit 10: throughput                  5,600 records/s    2,500 records/s           2.2 (2.1–2.3)
limit 10: CPU time per record                   35 µs              21 µs           1.6 (1.5–1.7)
limit 10: CPU time floor                        21 µs              21 µs  0.97 (0.84–1.009), tie
limit 100: throughput               130,000 records/s   20,000 records/s           6.5 (4.4–6.7)
limit 100: CPU time per record                 2.8 µs             3.4 µs    0.82 (0.72–1.1), tie
limit 100: CPU time floor                      1.7 µs             3.5 µs        0.49 (0.49–0.66)
limit 500: throughput               620,000 records/s  200,000 records/s           3.2 (2.8–4.0)
limit 500: CPU time per record                0.72 µs             1.3 µs        0.57 (0.54–0.63)
limit 2,000: throughput           2,100,000 records/s  560,000 records/s           3.8 (3.7–5.1)
limit 2,000: CPU time per record              0.27 µs             1.1 µs        0.25 (0.22–0.29)
================================  ===================  =================  ======================

.. end share_group

.. begin browser_streams

===================================================  ======  ========  ====================
\                                                      kiel  baseline                 ratio
===================================================  ======  ========  ====================
SSE, 1,000 pages: CPU time                            30 µs     37 µs  0.83 (0.72–1.1), tie
SSE, 1,000 pages: p99 delay                           40 ms     45 ms      0.89 (0.31–0.93)
SSE, 5,000 pages: CPU time                            25 µs     40 µs      0.64 (0.52–0.70)
SSE, 5,000 pages: p99 delay                          150 ms    340 ms      0.45 (0.38–0.71)
WebSocket, 1,000 pages: CPU time                      22 µs     38 µs      0.58 (0.53–0.74)
WebSocket, 1,000 pages: p99 delay                     34 ms     74 ms      0.46 (0.24–0.77)
WebSocket, 5,000 pages: CPU time                      23 µs     49 µs      0.46 (0.37–0.51)
WebSocket, 5,000 pages: p99 delay                    120 ms    380 ms      0.31 (0.28–0.40)
SSE, 1,000 resuming pages: longest live delay        290 ms    250 ms         1.2 (1.1–1.6)
SSE, 1,000 new pages: longest live delay             360 ms    260 ms         1.4 (1.2–1.4)
WebSocket, 1,000 resuming pages: longest live delay  350 ms    310 ms   1.1 (0.74–1.6), tie
WebSocket, 1,000 new pages: longest live delay       410 ms    320 ms   1.3 (0.90–1.6), tie
===================================================  ======  ========  ====================

.. end browser_streams

.. begin broker_faults

==========================================  =====  ========  ========
\                                            kiel  baseline     ratio
==========================================  =====  ========  ========
Dead host, longest wait; leader election    9.7 s     8.9 s   1.1 [1]
Dead host, longest wait; aiokafka           9.7 s      80 s  0.12 [1]
Dead host, longest wait; confluent-kafka    9.7 s      62 s  0.16 [1]
Slow broker, longest wait; aiokafka          12 s     5.9 s   2.0 [1]
Slow broker, longest wait; confluent-kafka   12 s      27 s  0.43 [1]
Slow broker, median wait; aiokafka          4.8 s     4.5 s   1.1 [1]
Slow broker, median wait; confluent-kafka   4.8 s      18 s  0.27 [1]
==========================================  =====  ========  ========

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end broker_faults
