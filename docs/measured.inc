.. begin machine

Measured on 2026-12-30 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.14.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin min-bytes

There is no result.

.. end min-bytes

.. begin consume-loop

===============================  =======  =======  ============  ====================
\                                   kiel    other  other client                 ratio
===============================  =======  =======  ============  ====================
GroupedConsumer (records/s)      220,000  130,000      aiokafka     1.7 (1.5–1.8) [1]
ManagedConsumer (records/s)      180,000  130,000      aiokafka     1.6 (1.3–2.0) [1]
GroupedConsumer (CPU µs/record)      4.4      7.4      aiokafka  0.59 (0.57–0.65) [1]
ManagedConsumer (CPU µs/record)      5.6      7.5      aiokafka  0.61 (0.50–0.78) [1]
===============================  =======  =======  ============  ====================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end consume-loop

.. begin live

There is no result.

.. end live

.. begin service-cpu

=====================================  ====  =====  ==========================  =======================
\                                      kiel  other                other client                    ratio
=====================================  ====  =====  ==========================  =======================
Consume batches                         4.9     28                   kiel-pure     0.17 (0.16–0.21) [1]
\                                              8.4                    aiokafka     0.58 (0.45–0.70) [1]
\                                              5.2   confluent-kafka (asyncio)  1.1 (0.72–1.2), tie [1]
\                                              4.0  confluent-kafka (blocking)        1.2 (1.1–1.4) [1]
Consume single records                  9.3     12                    aiokafka     0.70 (0.63–0.86) [1]
\                                              170   confluent-kafka (asyncio)  0.051 (0.045–0.061) [1]
\                                              4.3  confluent-kafka (blocking)        2.2 (1.6–2.2) [1]
Run a handler per record                 24     14                    aiokafka        1.8 (1.3–2.0) [1]
\                                               16   confluent-kafka (asyncio)        1.6 (1.1–2.1) [1]
\                                              6.0  confluent-kafka (blocking)        3.7 (3.3–5.8) [1]
Run 100 handlers that each await 1 ms    36     24                    aiokafka        1.3 (1.3–1.8) [1]
\                                               27   confluent-kafka (asyncio)        1.4 (1.3–1.5) [1]
Produce bursts of 1,000                 9.3     19                   kiel-pure     0.43 (0.43–0.49) [1]
\                                               25                    aiokafka     0.39 (0.36–0.42) [1]
\                                               12   confluent-kafka (asyncio)     0.66 (0.50–0.89) [1]
\                                               44    confluent-kafka (thread)     0.23 (0.21–0.23) [1]
\                                              4.8  confluent-kafka (blocking)        1.7 (1.6–1.9) [1]
Produce from 50 tasks that each await    15     30                    aiokafka     0.50 (0.41–0.51) [1]
\                                               49    confluent-kafka (thread)     0.31 (0.27–0.37) [1]
Produce and await one at a time         230    310                    aiokafka     0.76 (0.74–0.78) [1]
\                                              400   confluent-kafka (asyncio)     0.58 (0.53–0.65) [1]
\                                              200    confluent-kafka (thread)        1.2 (1.1–1.5) [1]
\                                              110  confluent-kafka (blocking)        2.0 (1.9–2.2) [1]
Produce transactions of ten             130    210                    aiokafka     0.63 (0.56–0.72) [1]
\                                              220   confluent-kafka (asyncio)     0.61 (0.54–0.76) [1]
\                                              100  confluent-kafka (blocking)        1.2 (1.1–1.6) [1]
=====================================  ====  =====  ==========================  =======================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end service-cpu

.. begin bulk

=====================================  =========  =========  ==========================  =======================
\                                           kiel      other                other client                    ratio
=====================================  =========  =========  ==========================  =======================
Consume                                6,800,000    800,000                   kiel-pure         8.8 (7.4–12) [1]
\                                                   500,000                    aiokafka           13 (11–13) [1]
\                                                 1,100,000   confluent-kafka (asyncio)        6.2 (4.8–9.7) [1]
\                                                 1,400,000  confluent-kafka (blocking)        4.5 (4.1–6.5) [1]
\                                                   170,000                kafka-python           41 (39–64) [1]
Consume 1 KiB values                     880,000    740,000  confluent-kafka (blocking)  1.2 (0.44–2.2), tie [1]
Consume batches of one                 2,800,000     60,000                   kiel-pure           56 (47–69) [1]
\                                                   300,000                    aiokafka        9.3 (7.3–9.5) [1]
\                                                   780,000  confluent-kafka (blocking)        3.6 (2.6–4.7) [1]
Consume transactions of one            1,900,000    590,000  confluent-kafka (blocking)        4.0 (3.2–5.4) [1]
Consume JSON                             560,000    180,000                    aiokafka        3.1 (3.1–3.5) [1]
\                                                   270,000  confluent-kafka (blocking)        2.1 (2.0–2.9) [1]
Consume gzip                           2,700,000    500,000  confluent-kafka (blocking)        5.4 (4.6–5.6) [1]
Consume snappy                         4,800,000  1,200,000  confluent-kafka (blocking)        5.0 (3.3–5.3) [1]
Consume lz4                            5,300,000    870,000  confluent-kafka (blocking)        6.1 (3.7–7.5) [1]
Consume zstd                           4,400,000  1,200,000  confluent-kafka (blocking)        3.6 (2.9–4.6) [1]
Consume over TLS                       2,400,000  1,200,000  confluent-kafka (blocking)        2.1 (2.0–2.6) [1]
Consume over a 20 ms link              1,300,000  1,000,000  confluent-kafka (blocking)        1.3 (1.1–1.3) [1]
Produce                                1,400,000    660,000                   kiel-pure        2.0 (1.9–3.4) [1]
\                                                   110,000                    aiokafka           15 (12–18) [1]
\                                                   820,000  confluent-kafka (blocking)        1.7 (1.7–2.1) [1]
\                                                    32,000                kafka-python           48 (39–69) [1]
Produce over TLS                       1,700,000  1,000,000  confluent-kafka (blocking)        1.6 (1.3–1.6) [1]
Produce 1 kB values over a 20 ms link     99,000     32,000                    aiokafka        3.1 (2.8–3.2) [1]
\                                                    37,000  confluent-kafka (blocking)        2.6 (2.5–2.7) [1]
Produce transactions of 10,000           610,000    450,000  confluent-kafka (blocking)      1.4 (1.017–1.9) [1]
=====================================  =========  =========  ==========================  =======================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end bulk

.. begin latency

=============================================  ====  =====  ==========================  ==========================
\                                              kiel  other                other client                       ratio
=============================================  ====  =====  ==========================  ==========================
Produce and await one at a time (p50)          0.37   0.44                    aiokafka        0.87 (0.79–0.91) [1]
\                                                     0.40   confluent-kafka (asyncio)  0.97 (0.87–1.043), tie [1]
\                                                     0.34    confluent-kafka (thread)           1.1 (1.1–1.5) [1]
\                                                     0.23  confluent-kafka (blocking)           1.6 (1.5–1.7) [1]
Produce and consume 200 records/s (p50)         1.1    1.3                    aiokafka    0.83 (0.58–1.1), tie [1]
\                                                     0.93   confluent-kafka (asyncio)     1.2 (0.62–1.5), tie [1]
Produce 500 records/s over a 20 ms link (p50)    25     32                    aiokafka        0.77 (0.75–0.77) [1]
\                                                       32  confluent-kafka (blocking)        0.78 (0.70–0.78) [1]
Consume in a web server (event-loop lag, p99)   2.4    4.9                   kiel-pure        0.52 (0.36–0.55) [1]
\                                                      100                    aiokafka     0.020 (0.018–0.043) [1]
\                                                       11         aiokafka (yielding)        0.22 (0.17–0.31) [1]
\                                                      7.8   confluent-kafka (asyncio)        0.30 (0.23–0.43) [1]
Consume in a web server (HTTP response, p99)    4.5    9.8                   kiel-pure        0.46 (0.36–0.69) [1]
\                                                      120                    aiokafka     0.037 (0.027–0.092) [1]
\                                                       21         aiokafka (yielding)        0.18 (0.16–0.46) [1]
\                                                       18   confluent-kafka (asyncio)        0.19 (0.16–0.48) [1]
=============================================  ====  =====  ==========================  ==========================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end latency

.. begin resources

===============================================  ===================================  =====  ==========================  ====================
\                                                                               kiel  other                other client                 ratio
===============================================  ===================================  =====  ==========================  ====================
Import the client (ms)                                                           120     85                    aiokafka   1.2 (1.011–1.9) [1]
\                                                                                       7.5  confluent-kafka (blocking)        14 (13–17) [1]
Consume (peak MiB)                                                                40     47                   kiel-pure  0.85 (0.75–0.92) [1]
\                                                                                        46                    aiokafka  0.87 (0.77–0.92) [1]
\                                                                                        92   confluent-kafka (asyncio)  0.44 (0.43–0.45) [1]
\                                                                                        89  confluent-kafka (blocking)  0.45 (0.43–0.48) [1]
\                                                                                        67                kafka-python  0.59 (0.59–0.62) [1]
Idle group member (CPU ms/s)                                                     3.0    3.6                    aiokafka  0.83 (0.81–0.87) [1]
\                                                                                       1.4   confluent-kafka (asyncio)     2.2 (2.1–2.3) [1]
1,000 handlers of 100 ms (records/s)                         9,400 (9,300–9,600) [1]
1,000 handlers of 100 ms, Zipf keys (records/s)                1,200 (950–1,600) [1]
Consume 10 partitions (records/s)                7,300,000 (5,800,000–7,700,000) [1]
Consume 1,000 partitions (records/s)             1,900,000 (1,700,000–2,100,000) [1]
Produce bursts, unsampled trace (CPU µs/record)                       15 (13–19) [1]
Produce bursts, sampled trace (CPU µs/record)                         70 (70–80) [1]
===============================================  ===================================  =====  ==========================  ====================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end resources

.. begin offset_records

There is no result.

.. end offset_records

.. begin avro

=======================  =====  ========  =========================
\                         kiel  baseline                      ratio
=======================  =====  ========  =========================
Produce dicts            21 µs     22 µs   0.97 (0.83–1.2), tie [1]
Consume dicts            10 µs     30 µs       0.34 (0.32–0.36) [1]
Produce pydantic models  30 µs     28 µs  1.024 (0.97–1.5), tie [1]
Consume pydantic models  18 µs     64 µs       0.28 (0.22–0.48) [1]
=======================  =====  ========  =========================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end avro

.. begin share_group

================================  ===================  =================  ========================
\                                                kiel           baseline                     ratio
================================  ===================  =================  ========================
limit 10: throughput                  3,600 records/s    1,900 records/s         1.8 (1.6–1.9) [1]
limit 10: CPU time per record                   43 µs              23 µs         1.9 (1.8–2.5) [1]
limit 10: CPU time floor                        21 µs              23 µs  0.91 (0.89–1.1), tie [1]
limit 100: throughput                97,000 records/s   15,000 records/s         6.8 (6.3–6.8) [1]
limit 100: CPU time per record                 3.7 µs             4.2 µs      0.78 (0.73–0.89) [1]
limit 100: CPU time floor                      2.3 µs             4.2 µs      0.51 (0.46–0.57) [1]
limit 500: throughput               570,000 records/s  160,000 records/s         3.5 (2.8–3.8) [1]
limit 500: CPU time per record                0.83 µs             1.5 µs      0.57 (0.51–0.65) [1]
limit 2,000: throughput           1,900,000 records/s  500,000 records/s         3.9 (3.5–4.9) [1]
limit 2,000: CPU time per record              0.25 µs            0.92 µs      0.27 (0.22–0.33) [1]
================================  ===================  =================  ========================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end share_group

.. begin browser_streams

===================================================  ======  ========  ==========================
\                                                      kiel  baseline                       ratio
===================================================  ======  ========  ==========================
SSE, 1,000 pages: CPU time                            26 µs     35 µs        0.65 (0.59–0.85) [1]
SSE, 1,000 pages: p99 delay                           33 ms     42 ms        0.74 (0.28–0.89) [1]
SSE, 5,000 pages: CPU time                            29 µs     48 µs        0.61 (0.56–0.61) [1]
SSE, 5,000 pages: p99 delay                          180 ms    410 ms        0.46 (0.44–0.55) [1]
WebSocket, 1,000 pages: CPU time                      38 µs     64 µs        0.56 (0.56–0.64) [1]
WebSocket, 1,000 pages: p99 delay                     44 ms    120 ms        0.39 (0.33–0.61) [1]
WebSocket, 5,000 pages: CPU time                      31 µs     82 µs        0.40 (0.38–0.42) [1]
WebSocket, 5,000 pages: p99 delay                    170 ms    520 ms        0.33 (0.30–0.33) [1]
SSE, 1,000 resuming pages: longest live delay        270 ms    330 ms  0.89 (0.76–1.044), tie [1]
SSE, 1,000 new pages: longest live delay             380 ms    260 ms     1.4 (0.78–1.7), tie [1]
WebSocket, 1,000 resuming pages: longest live delay  500 ms    600 ms   1.016 (0.79–1.2), tie [1]
WebSocket, 1,000 new pages: longest live delay       540 ms    590 ms    0.92 (0.78–1.1), tie [1]
===================================================  ======  ========  ==========================

[1] Fewer than 5 runs were recorded, so this is an estimate.

.. end browser_streams
