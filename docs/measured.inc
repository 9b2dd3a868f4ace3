.. begin machine

Measured on 2026-12-29 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.14.0, pydantic 2.14.4; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin consume-loop

There is no result.

.. end consume-loop

.. begin service-cpu

=========================================  =============  ==========  ==================  =========================  ========================  ==========================
\                                                   kiel   kiel-pure            aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=========================================  =============  ==========  ==================  =========================  ========================  ==========================
Consume batches [1]                           14 (11–15)  67 (48–72)     22 (13–25), tie           14 (9.4–16), tie                                      14 (8.7–15), tie
Consume single records [1]                    23 (14–26)                 24 (21–31), tie              410 (280–440)                                       13 (10–15), tie
Run a handler per record [1]                  48 (33–64)                 29 (25–40), tie            37 (22–38), tie                                            17 (12–18)
Run 100 handlers that each await 1 ms [1]     64 (63–83)                      47 (45–57)                 55 (46–56)
Produce bursts of 1,000 [1]                   18 (17–20)  49 (31–51)          34 (32–51)            20 (18–30), tie                53 (36–63)                9.5 (8.6–11)
Produce from 50 tasks that each await [1]     26 (22–29)                      45 (41–65)                                           86 (47–88)
Produce and await one at a time [1]        350 (320–360)                   510 (460–550)              600 (550–810)             260 (240–290)               160 (150–180)
Produce transactions of ten [1]            250 (230–300)              350 (290–390), tie         360 (270–400), tie                                         170 (130–180)
=========================================  =============  ==========  ==================  =========================  ========================  ==========================

[1] The runs lasted under 2 seconds, or their duration was not recorded.

.. end service-cpu

.. begin service-rate

=========================================  ======================  ======================  ===========================  ============================  =========================  ============================
\                                                            kiel               kiel-pure                     aiokafka     confluent-kafka (asyncio)   confluent-kafka (thread)    confluent-kafka (blocking)
=========================================  ======================  ======================  ===========================  ============================  =========================  ============================
Consume batches [1]                        71,000 (65,000–90,000)  15,000 (14,000–21,000)  45,000 (40,000–76,000), tie  90,000 (74,000–130,000), tie                             89,000 (80,000–140,000), tie
Consume single records [1]                 44,000 (38,000–71,000)                          42,000 (30,000–47,000), tie           2,900 (2,300–4,300)                                 100,000 (82,000–110,000)
Run a handler per record [1]               21,000 (16,000–31,000)                          34,000 (24,000–41,000), tie   30,000 (30,000–49,000), tie                                  68,000 (66,000–100,000)
Run 100 handlers that each await 1 ms [1]  16,000 (12,000–16,000)                               21,000 (17,000–22,000)        20,000 (20,000–24,000)
Produce bursts of 1,000 [1]                47,000 (39,000–54,000)  20,000 (19,000–29,000)       24,000 (19,000–26,000)   47,000 (33,000–47,000), tie     23,000 (19,000–30,000)       80,000 (73,000–100,000)
Produce from 50 tasks that each await [1]  29,000 (19,000–33,000)                          16,000 (12,000–20,000), tie                                8,600 (5,900–20,000), tie
Produce and await one at a time [1]           1,600 (1,200–1,900)                             1,400 (1,000–1,500), tie      1,200 (1,100–1,700), tie   2,000 (1,500–2,300), tie           2,200 (2,100–2,900)
Produce transactions of ten [1]                 1,400 (810–1,700)                                        640 (340–720)            740 (630–950), tie                                     930 (750–1,200), tie
=========================================  ======================  ======================  ===========================  ============================  =========================  ============================

[1] The runs lasted under 2 seconds, or their duration was not recorded.

.. end service-rate

.. begin bulk

=========================================  ===============================  =========================  =========================  =========================  ===============================  ============
\                                                                     kiel                  kiel-pure                   aiokafka  confluent-kafka (asyncio)       confluent-kafka (blocking)  kafka-python
=========================================  ===============================  =========================  =========================  =========================  ===============================  ============
Consume [1] [2]                            1,800,000 (1,800,000–1,900,000)  240,000 (150,000–250,000)  270,000 (200,000–280,000)  370,000 (290,000–420,000)        410,000 (380,000–450,000)    51,000 [3]
Consume 1 KiB values [1] [2]                     290,000 (270,000–300,000)                                                                                    340,000 (260,000–460,000), tie
Consume batches of one [1] [2]             1,200,000 (1,200,000–1,300,000)                 23,000 [3]                170,000 [3]                                   430,000 (400,000–440,000)
Consume transactions of one [1] [2]              530,000 (350,000–640,000)                                                                                         210,000 (120,000–230,000)
Consume JSON [1] [2]                             220,000 (220,000–240,000)                                            87,000 [3]                                      83,000 (80,000–98,000)
Consume gzip [1] [2]                                         1,000,000 [3]                                                                                                       300,000 [3]
Consume snappy [1] [2]                                       1,900,000 [3]                                                                                                       520,000 [3]
Consume lz4 [1] [2]                                          1,800,000 [3]                                                                                                       460,000 [3]
Consume zstd [1] [2]                                         1,300,000 [3]                                                                                                       500,000 [3]
Consume over TLS [1] [2]                     1,400,000 (140,000–1,600,000)                                                                                    450,000 (180,000–470,000), tie
Consume over a 20 ms link [1] [2]              890,000 (880,000–1,000,000)                                                                                         460,000 (410,000–500,000)
Produce [2]                                2,000,000 (1,500,000–2,100,000)                740,000 [3]                140,000 [3]                             1,200,000 (1,100,000–1,300,000)    44,000 [3]
Produce over TLS [2]                         1,500,000 (450,000–1,800,000)                                                                                    780,000 (760,000–980,000), tie
Produce 1 kB values over a 20 ms link [2]        100,000 (100,000–110,000)                                            32,000 [3]                                      38,000 (37,000–38,000)
Produce transactions of 10,000 [2]             990,000 (940,000–1,100,000)                                                                                         380,000 (350,000–410,000)
=========================================  ===============================  =========================  =========================  =========================  ===============================  ============

[1] Measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

[2] The runs lasted under 2 seconds, or their duration was not recorded.

[3] Fewer than 3 runs were recorded, so this is an estimate.

.. end bulk

.. begin latency

=====================================================  ================  =============  =====================  ===================  =========================  ========================  ==========================
\                                                                  kiel      kiel-pure               aiokafka  aiokafka (yielding)  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================================  ================  =============  =====================  ===================  =========================  ========================  ==========================
Produce and await one at a time (p50) [1]              0.51 (0.50–0.72)                 0.74 (0.63–0.96), tie                           0.77 (0.59–0.86), tie     0.49 (0.40–0.64), tie            0.41 (0.33–0.44)
Produce and consume 200 records/s (p50) [2] [1]           3.0 (2.5–3.3)                    3.3 (2.6–3.7), tie                                         2.3 [3]
Produce 500 records/s over a 20 ms link (p50) [1]            25 (25–25)                                33 [3]                                                                                            32 (32–32)
Consume in a web server (event-loop lag, p99) [2] [1]     5.1 (4.6–5.3)  8.1 (7.2–9.0)          190 (140–210)           22 (20–29)               9.6 (7.0–19)
Consume in a web server (HTTP response, p99) [2] [1]       9.7 (7.9–14)     16 (15–19)          190 (130–200)           29 (27–30)                 15 (15–26)
=====================================================  ================  =============  =====================  ===================  =========================  ========================  ==========================

[1] The runs lasted under 2 seconds, or their duration was not recorded.

[2] Measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

[3] Fewer than 3 runs were recorded, so this is an estimate.

.. end latency

.. begin resources

===================================================  ===============================  ==========  =============  =========================  ==========================  ============
\                                                                               kiel   kiel-pure       aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
===================================================  ===============================  ==========  =============  =========================  ==========================  ============
Import the client (ms) [1]                                             220 (190–240)              180 (150–180)                                             14 (14–15)
Consume (peak MiB) [1] [2]                                                46 (46–46)  55 (53–57)     51 (48–53)                 88 (87–89)                  83 (83–89)        60 [3]
Idle group member (CPU ms/s) [1]                                             3.6 [3]                    4.2 [3]                    1.8 [3]
1,000 handlers of 100 ms (records/s) [2]                                   9,700 [3]
1,000 handlers of 100 ms, Zipf keys (records/s) [2]                        1,400 [3]
Consume 10 partitions (records/s) [1] [2]            2,000,000 (1,700,000–2,100,000)
Consume 1,000 partitions (records/s) [1] [2]             960,000 (810,000–1,500,000)
Produce bursts, unsampled trace (CPU µs/record) [2]                       14 (14–15)
Produce bursts, sampled trace (CPU µs/record) [2]                         66 (61–70)
===================================================  ===============================  ==========  =============  =========================  ==========================  ============

[1] Measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

[2] The runs lasted under 2 seconds, or their duration was not recorded.

[3] Fewer than 3 runs were recorded, so this is an estimate.

.. end resources

.. begin avro

=======================  =========  =========  =====
\                             kiel   baseline  ratio
=======================  =========  =========  =====
Produce dicts            52 µs [1]  60 µs [1]   0.88
Consume dicts            18 µs [1]  62 µs [1]   0.29
Produce pydantic models  67 µs [1]  66 µs [1]    1.0
Consume pydantic models  29 µs [1]  72 µs [1]   0.41
=======================  =========  =========  =====

[1] Fewer than 3 runs were recorded, so this is an estimate.

.. end avro

.. begin share_group

================================  =====================  =====================  =====
\                                                  kiel               baseline  ratio
================================  =====================  =====================  =====
limit 10: throughput                5,500 records/s [1]    6,100 records/s [1]   0.90
limit 10: CPU time per record                 51 µs [1]              27 µs [1]    1.9
limit 10: CPU time floor                      32 µs [1]              27 µs [1]    1.2
limit 100: throughput              78,000 records/s [1]   63,000 records/s [1]    1.2
limit 100: CPU time per record               4.7 µs [1]             4.1 µs [1]    1.1
limit 100: CPU time floor                    3.0 µs [1]             4.1 µs [1]   0.72
limit 500: throughput             340,000 records/s [1]  150,000 records/s [1]    2.4
limit 500: CPU time per record               1.2 µs [1]             2.5 µs [1]   0.49
limit 2,000: throughput           910,000 records/s [1]  300,000 records/s [1]    3.1
limit 2,000: CPU time per record            0.52 µs [1]             2.1 µs [1]   0.25
================================  =====================  =====================  =====

[1] Fewer than 3 runs were recorded, so this is an estimate.

.. end share_group

.. begin browser_streams

=======================================================  ==========  ==========  =====
\                                                              kiel    baseline  ratio
=======================================================  ==========  ==========  =====
SSE, 1,000 pages: CPU time [1]                            26 µs [2]   30 µs [2]   0.85
SSE, 1,000 pages: p99 delay [1]                           35 ms [2]   48 ms [2]   0.74
SSE, 5,000 pages: CPU time [1]                            23 µs [2]   25 µs [2]   0.90
SSE, 5,000 pages: p99 delay [1]                          220 ms [2]  210 ms [2]    1.0
WebSocket, 1,000 pages: CPU time [1]                      29 µs [2]   51 µs [2]   0.57
WebSocket, 1,000 pages: p99 delay [1]                     49 ms [2]  150 ms [2]   0.32
WebSocket, 5,000 pages: CPU time [1]                      25 µs [2]   73 µs [2]   0.35
WebSocket, 5,000 pages: p99 delay [1]                    140 ms [2]  580 ms [2]   0.24
SSE, 1,000 resuming pages: longest live delay [1]        430 ms [2]  370 ms [2]    1.2
SSE, 1,000 new pages: longest live delay [1]             480 ms [2]  370 ms [2]    1.3
WebSocket, 1,000 resuming pages: longest live delay [1]  430 ms [2]  370 ms [2]    1.2
WebSocket, 1,000 new pages: longest live delay [1]       590 ms [2]  390 ms [2]    1.5
=======================================================  ==========  ==========  =====

[1] Measured on 2026-12-28 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

[2] Fewer than 3 runs were recorded, so this is an estimate.

.. end browser_streams
