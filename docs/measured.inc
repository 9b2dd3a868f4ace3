.. begin machine

Measured on 2026-12-31 with kiel 0.12.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.15.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin tuning

===================================  =====================  =====  =======  =====================
\                                                  setting  tuned  default                  ratio
===================================  =====================  =====  =======  =====================
500 records/s (CPU µs/record)        ``fetch_interval_ms``    270    1,100       0.25 (0.23–0.49)
500 records/s (CPU µs/record)                ``min_bytes``    160    1,000       0.16 (0.15–0.29)
5,000 records/s (CPU µs/record) [1]          ``min_bytes``     32      120       0.27 (0.26–0.31)
5,000 records/s (p50 ms) [1]                 ``min_bytes``     21      5.7          3.7 (3.1–4.2)
Idle group member (CPU ms/s)         ``fetch_interval_ms``    3.7      3.7  1.005 (0.98–1.1), tie
Idle group member (CPU ms/s)                 ``min_bytes``     28      3.6          7.7 (7.5–8.2)
===================================  =====================  =====  =======  =====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end tuning

.. begin consume-loop

===================================  =======  ======  ============  ================
\                                       kiel   other  other client             ratio
===================================  =======  ======  ============  ================
GroupedConsumer (records/s) [1]      100,000  62,000      aiokafka   1.7 (1.032–1.8)
ManagedConsumer (records/s) [1]      100,000  61,000      aiokafka     1.7 (1.3–1.9)
GroupedConsumer (CPU µs/record) [1]      9.7      16      aiokafka  0.61 (0.56–0.97)
ManagedConsumer (CPU µs/record) [1]      9.6      16      aiokafka  0.59 (0.52–0.71)
===================================  =======  ======  ============  ================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end consume-loop

.. begin live

===================================  =====  =====  ==========================  ====================
\                                     kiel  other                other client                 ratio
===================================  =====  =====  ==========================  ====================
500 records/s (CPU µs/record)        1,100  1,200                    aiokafka  0.87 (0.80–1.3), tie
\                                    1,000    250  confluent-kafka (blocking)         4.1 (2.9–4.5)
\                                    1,100    570                       floor         1.8 (1.2–2.0)
5,000 records/s (CPU µs/record) [1]    110    120                    aiokafka  0.99 (0.91–1.1), tie
\                                      120     50  confluent-kafka (blocking)         2.3 (2.1–2.5)
\                                      110     77                       floor         1.5 (1.2–1.6)
500 records/s (p50 ms)                 2.2    2.6                    aiokafka  0.85 (0.44–1.9), tie
5,000 records/s (p50 ms) [1]           4.6    4.0                    aiokafka         1.2 (1.1–1.4)
\                                      4.6    2.6  confluent-kafka (blocking)         1.7 (1.4–2.2)
\                                      5.1    3.6                       floor         1.4 (1.3–2.0)
500 records/s (p99 ms)                  12     10                    aiokafka   1.2 (0.78–2.7), tie
\                                       22     20  confluent-kafka (blocking)   1.1 (0.54–1.7), tie
===================================  =====  =====  ==========================  ====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end live

.. begin service-cpu

=========================================  ====  =====  ==========================  =====================
\                                          kiel  other                other client                  ratio
=========================================  ====  =====  ==========================  =====================
Consume batches [1]                         8.8     42                   kiel-pure       0.21 (0.19–0.33)
\                                           7.5     13                    aiokafka       0.57 (0.51–0.63)
\                                           7.5    7.9   confluent-kafka (asyncio)   0.94 (0.83–1.1), tie
\                                           7.5    7.4  confluent-kafka (blocking)  1.014 (0.89–1.4), tie
Consume single records [1]                   21     25                    aiokafka   0.86 (0.71–1.3), tie
\                                            21    400   confluent-kafka (asyncio)    0.053 (0.043–0.082)
\                                            14    7.6  confluent-kafka (blocking)          1.8 (1.3–2.9)
Run a handler per record [1]                 39     24                    aiokafka          1.7 (1.4–1.8)
\                                            60     39   confluent-kafka (asyncio)          1.6 (1.2–1.8)
\                                            60     18  confluent-kafka (blocking)          3.4 (2.8–3.7)
Run 100 handlers that each await 1 ms [1]   110     65                    aiokafka          1.6 (1.5–2.2)
\                                           110     56   confluent-kafka (asyncio)          1.9 (1.6–2.2)
Produce bursts of 1,000 [1]                  12     27                   kiel-pure       0.43 (0.29–0.50)
\                                            14     36                    aiokafka       0.40 (0.30–0.48)
\                                            14     24   confluent-kafka (asyncio)       0.58 (0.55–0.87)
\                                            14     56    confluent-kafka (thread)       0.26 (0.22–0.30)
\                                            14    8.6  confluent-kafka (blocking)          1.6 (1.3–2.0)
Produce from 50 tasks that each await [1]    25     48                    aiokafka       0.51 (0.41–0.71)
\                                            26     73    confluent-kafka (thread)       0.35 (0.28–0.56)
Produce and await one at a time [1]         380    520                    aiokafka       0.72 (0.57–0.84)
\                                           380    750   confluent-kafka (asyncio)       0.50 (0.37–0.72)
\                                           340    260    confluent-kafka (thread)    1.3 (0.78–1.7), tie
\                                           350    140  confluent-kafka (blocking)          2.4 (2.2–3.2)
Produce transactions of ten [1]             210    290                    aiokafka       0.72 (0.56–0.92)
\                                           210    300   confluent-kafka (asyncio)       0.69 (0.62–0.86)
\                                           220    150  confluent-kafka (blocking)          1.5 (1.4–2.0)
=========================================  ====  =====  ==========================  =====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end service-cpu

.. begin bulk

=========================================  =========  =======  ==========================  ===================
\                                               kiel    other                other client                ratio
=========================================  =========  =======  ==========================  ===================
Consume [1]                                4,100,000  520,000                   kiel-pure        7.8 (4.2–8.7)
\                                          2,400,000  300,000                    aiokafka         8.0 (4.5–10)
\                                          2,100,000  450,000   confluent-kafka (asyncio)        4.7 (4.2–5.5)
\                                          2,400,000  550,000  confluent-kafka (blocking)        4.4 (3.6–5.1)
\                                          2,400,000   89,000                kafka-python           27 (22–39)
Consume 1 KiB values [1]                     810,000  550,000  confluent-kafka (blocking)  1.5 (0.70–1.8), tie
Consume batches of one [1]                 1,300,000   24,000                   kiel-pure           54 (29–72)
\                                          2,200,000  340,000                    aiokafka        6.7 (3.8–8.2)
\                                          1,400,000  460,000  confluent-kafka (blocking)        3.1 (2.0–3.3)
Consume transactions of one [1]            1,200,000  290,000  confluent-kafka (blocking)        4.1 (3.3–4.4)
Consume JSON [1]                             390,000  130,000                    aiokafka        3.1 (2.8–3.7)
\                                            390,000  200,000  confluent-kafka (blocking)        1.9 (1.3–5.2)
Consume gzip [1]                             830,000  200,000  confluent-kafka (blocking)        4.1 (3.0–5.2)
Consume snappy [1]                         1,600,000  450,000  confluent-kafka (blocking)        3.6 (3.0–4.4)
Consume lz4 [1]                            3,700,000  890,000  confluent-kafka (blocking)        4.1 (2.7–5.3)
Consume zstd [1]                           2,600,000  800,000  confluent-kafka (blocking)        3.2 (2.4–4.6)
Consume over TLS [1]                       1,500,000  550,000  confluent-kafka (blocking)        2.6 (2.0–3.4)
Consume over a 20 ms link [1]              1,100,000  580,000  confluent-kafka (blocking)        1.9 (1.4–2.2)
Produce [1]                                  620,000  280,000                   kiel-pure        2.2 (2.0–3.3)
\                                            870,000   64,000                    aiokafka          14 (8.9–16)
\                                            660,000  440,000  confluent-kafka (blocking)        1.5 (1.4–1.8)
\                                            620,000   17,000                kafka-python           36 (31–45)
Produce over TLS [1]                         680,000  470,000  confluent-kafka (blocking)  1.4 (0.73–1.7), tie
Produce 1 kB values over a 20 ms link [1]    100,000   33,000                    aiokafka        3.1 (2.7–3.4)
\                                             93,000   35,000  confluent-kafka (blocking)        2.6 (2.5–2.8)
Produce transactions of 10,000 [1]           460,000  310,000  confluent-kafka (blocking)        1.5 (1.2–1.6)
=========================================  =========  =======  ==========================  ===================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end bulk

.. begin latency

=================================================  ====  =====  ==========================  ====================
\                                                  kiel  other                other client                 ratio
=================================================  ====  =====  ==========================  ====================
Produce and await one at a time (p50) [1]          0.47   0.61                    aiokafka      0.78 (0.66–0.96)
\                                                  0.59   0.78   confluent-kafka (asyncio)  0.75 (0.53–1.1), tie
\                                                  0.58   0.50    confluent-kafka (thread)   1.2 (0.73–1.5), tie
\                                                  0.59   0.32  confluent-kafka (blocking)         1.8 (1.6–2.4)
Produce and consume 200 records/s (p50) [1]         1.5    1.6                    aiokafka  0.88 (0.77–1.1), tie
\                                                   1.4    1.2   confluent-kafka (asyncio)         1.1 (1.1–1.3)
Produce 500 records/s over a 20 ms link (p50) [1]    25     33                    aiokafka      0.76 (0.75–0.77)
\                                                    25     32  confluent-kafka (blocking)      0.78 (0.76–0.79)
Consume in a web server (event-loop lag, p99) [1]   5.3    8.8                   kiel-pure      0.60 (0.55–0.95)
\                                                   4.4    190                    aiokafka   0.024 (0.017–0.043)
\                                                   3.9     17         aiokafka (yielding)      0.22 (0.18–0.38)
\                                                   4.4    8.7   confluent-kafka (asyncio)      0.51 (0.37–0.76)
Consume in a web server (HTTP response, p99) [1]     10     14                   kiel-pure      0.74 (0.44–0.97)
\                                                   8.6    200                    aiokafka   0.044 (0.023–0.063)
\                                                   8.6     24         aiokafka (yielding)      0.36 (0.19–0.50)
\                                                   8.6     13   confluent-kafka (asyncio)  0.68 (0.44–1.1), tie
=================================================  ====  =====  ==========================  ====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end latency

.. begin resources

===================================================  ===============================  =====  ==========================  ===================
\                                                                               kiel  other                other client                ratio
===================================================  ===============================  =====  ==========================  ===================
Import the client (ms) [1]                                                       180    140                    aiokafka  1.2 (0.88–1.6), tie
\                                                                                150     12  confluent-kafka (blocking)          12 (9.5–22)
Consume (peak MiB) [1]                                                            42     55                   kiel-pure     0.76 (0.71–0.79)
\                                                                                 42     51                    aiokafka     0.82 (0.76–0.93)
\                                                                                 42     90   confluent-kafka (asyncio)     0.47 (0.44–0.48)
\                                                                                 42     87  confluent-kafka (blocking)     0.48 (0.44–0.53)
\                                                                                 42     66                kafka-python     0.63 (0.61–0.66)
Idle group member (CPU ms/s)                                                     3.7    4.5                    aiokafka     0.82 (0.77–0.87)
\                                                                                3.7    1.8   confluent-kafka (asyncio)        2.0 (1.9–2.1)
1,000 handlers of 100 ms (records/s) [1]                         8,900 (7,200–9,500)
1,000 handlers of 100 ms, Zipf keys (records/s) [1]              1,300 (1,000–1,500)
Consume 10 partitions (records/s) [1]                3,300,000 (1,800,000–4,900,000)
Consume 1,000 partitions (records/s) [1]               1,500,000 (860,000–1,800,000)
Produce bursts, unsampled trace (CPU µs/record) [1]                       22 (19–36)
Produce bursts, sampled trace (CPU µs/record) [1]                       110 (87–220)
===================================================  ===============================  =====  ==========================  ===================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end resources

.. begin offset_records

=============================================================  ============  =============  ==========
\                                                                      kiel       baseline       ratio
=============================================================  ============  =============  ==========
Offset records, consuming 500 records/s from 6 partitions [1]  59 records/s  1.2 records/s  49 (49–50)
=============================================================  ============  =============  ==========

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end offset_records

.. begin avro

===========================  =====  ========  =====================
\                             kiel  baseline                  ratio
===========================  =====  ========  =====================
Produce dicts [1]            40 µs     39 µs  1.017 (0.80–1.2), tie
Consume dicts [1]            13 µs     46 µs       0.29 (0.27–0.32)
Produce pydantic models [1]  48 µs     47 µs  1.038 (0.99–1.1), tie
Consume pydantic models [1]  23 µs     72 µs       0.33 (0.32–0.43)
===========================  =====  ========  =====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end avro

.. begin share_group

====================================  =================  =================  ======================
\                                                  kiel           baseline                   ratio
====================================  =================  =================  ======================
limit 10: throughput [1]                3,300 records/s    1,400 records/s           2.3 (1.7–2.4)
limit 10: CPU time per record [1]                 50 µs              28 µs           1.8 (1.4–2.2)
limit 10: CPU time floor [1]                      34 µs              33 µs   1.028 (0.95–1.4), tie
limit 100: throughput [1]              32,000 records/s    8,100 records/s           3.9 (3.0–6.2)
limit 100: CPU time per record [1]                12 µs             8.2 µs     1.5 (0.89–1.8), tie
limit 100: CPU time floor [1]                    6.4 µs             6.5 µs  0.98 (0.68–1.016), tie
limit 500: throughput [1]             170,000 records/s   80,000 records/s           2.1 (2.1–2.2)
limit 500: CPU time per record [1]               2.3 µs             2.8 µs        0.80 (0.75–0.85)
limit 2,000: throughput [1]           620,000 records/s  210,000 records/s           2.9 (2.1–3.7)
limit 2,000: CPU time per record [1]            0.98 µs             3.0 µs        0.32 (0.26–0.47)
====================================  =================  =================  ======================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end share_group

.. begin browser_streams

=======================================================  ======  ========  ====================
\                                                          kiel  baseline                 ratio
=======================================================  ======  ========  ====================
SSE, 1,000 pages: CPU time [1]                            30 µs     43 µs      0.71 (0.53–0.78)
SSE, 1,000 pages: p99 delay [1]                           35 ms     49 ms      0.71 (0.36–0.82)
SSE, 5,000 pages: CPU time [1]                            31 µs     50 µs      0.62 (0.47–0.93)
SSE, 5,000 pages: p99 delay [1]                          180 ms    380 ms  0.47 (0.41–1.2), tie
WebSocket, 1,000 pages: CPU time [1]                      33 µs     58 µs      0.57 (0.49–0.59)
WebSocket, 1,000 pages: p99 delay [1]                     48 ms    100 ms      0.47 (0.41–0.74)
WebSocket, 5,000 pages: CPU time [1]                      31 µs     79 µs      0.40 (0.34–0.57)
WebSocket, 5,000 pages: p99 delay [1]                    150 ms    450 ms      0.33 (0.23–0.59)
SSE, 1,000 resuming pages: longest live delay [1]        420 ms    330 ms   1.3 (0.69–1.5), tie
SSE, 1,000 new pages: longest live delay [1]             400 ms    440 ms  0.91 (0.85–1.4), tie
WebSocket, 1,000 resuming pages: longest live delay [1]  570 ms    590 ms  0.96 (0.81–1.1), tie
WebSocket, 1,000 new pages: longest live delay [1]       510 ms    570 ms     0.91 (0.80–0.998)
=======================================================  ======  ========  ====================

[1] Measured on 2026-12-31 with kiel 0.11.0.

.. end browser_streams

.. begin broker_faults

==============================================  =====  ========  =========
\                                                kiel  baseline      ratio
==============================================  =====  ========  =========
Dead host, longest wait; leader election [1]    8.7 s     8.6 s  1.011 [2]
Dead host, longest wait; aiokafka [1]           8.7 s      40 s   0.22 [2]
Dead host, longest wait; confluent-kafka [1]    8.7 s      62 s   0.14 [2]
Slow broker, longest wait; aiokafka [1]          12 s     6.0 s    2.0 [2]
Slow broker, longest wait; confluent-kafka [1]   12 s      27 s   0.43 [2]
Slow broker, median wait; aiokafka [1]          4.9 s     4.5 s    1.1 [2]
Slow broker, median wait; confluent-kafka [1]   4.9 s      18 s   0.28 [2]
==============================================  =====  ========  =========

[1] Measured on 2027-01-01 with kiel 0.12.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.15.0, pydantic 2.14.4; Python 3.11.7 (GCC 12.2.0, no PGO); Kafka 4.4.0; 2 cores.

[2] Fewer than 5 runs were recorded, so this is an estimate.

.. end broker_faults
