.. begin machine

Environment: compiled record codec; confluent-kafka 2.17.0, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.3, msgspec 0.23.0, fastavro 1.16.0, pydantic 2.14.4; Python 3.15.1 (GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end machine

.. begin consume-loop

======================================  =======  ========  ================
\                                          kiel  aiokafka             ratio
======================================  =======  ========  ================
GroupedConsumer (records/s)              86,000    59,000   1.5 (1.028–2.5)
ManagedConsumer (records/s)             130,000    81,000     1.5 (1.1–1.9)
consume_until_closed() (records/s)      100,000    55,000     1.8 (1.3–1.8)
GroupedConsumer (CPU µs/record)              12        17  0.68 (0.40–0.97)
ManagedConsumer (CPU µs/record)             8.0        12  0.65 (0.52–0.88)
consume_until_closed() (CPU µs/record)      9.9        18  0.54 (0.54–0.78)
======================================  =======  ========  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 26, model 2).

.. end consume-loop

.. begin live

=======================================================  ====  ========  ====================  =====  =====================
\                                                        kiel  aiokafka  confluent (blocking)  floor                  ratio
=======================================================  ====  ========  ====================  =====  =====================
500 records/s (CPU µs/record)                             100       440                    97    170  1.034 (0.79–1.1), tie
500 records/s (p50 ms)                                     12      0.64                  0.45   0.51             26 (24–30)
500 records/s (p99 ms)                                     22       1.3                  0.76   0.89            29 (8.0–32)
5,000 records/s (CPU µs/record)                            10       120                    53     76       0.19 (0.18–0.26)
5,000 records/s (p50 ms)                                   12       1.4                  0.74    1.1             17 (13–17)
5,000 records/s (p99 ms)                                   23       3.8                   2.2    3.7            10 (2.5–12)
500 records/s, consume_until_closed() (CPU µs/record)     110       440                                    0.25 (0.18–0.29)
500 records/s, consume_until_closed() (p50 ms)             12      0.62                                          19 (18–19)
500 records/s, consume_until_closed() (p99 ms)             22       1.0                                          21 (19–26)
5,000 records/s, consume_until_closed() (CPU µs/record)    14       120                                   0.12 (0.096–0.13)
5,000 records/s, consume_until_closed() (p50 ms)           13       1.4                                       9.0 (7.7–9.3)
5,000 records/s, consume_until_closed() (p99 ms)           24       3.9                                       6.0 (5.7–6.8)
=======================================================  ====  ========  ====================  =====  =====================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end live

.. begin cluster

==============================================  =====  ========  ====================  ====================  ===================
\                                                kiel  aiokafka  aiokafka (min bytes)  confluent (blocking)                ratio
==============================================  =====  ========  ====================  ====================  ===================
Three brokers, 10 records/s (CPU µs/record)     1,800     1,400                 7,100                   350        5.0 (4.2–6.0)
Three brokers, 10 records/s (p50 ms)              3.1       2.9                    19                   2.6      1.2 (1.023–1.5)
Three brokers, 200 records/s (CPU µs/record)    1,000       970                   540                   240        4.3 (4.0–5.4)
Three brokers, 200 records/s (p50 ms)             2.4       2.3                    17                   1.9  1.2 (0.99–1.7), tie
Three brokers, 500 records/s (CPU µs/record)      320       650                   210                   160        1.9 (1.6–2.2)
Three brokers, 500 records/s (p50 ms)              16       1.9                    16                   1.4          11 (8.2–14)
Three brokers, 500 records/s (p99 ms)              38        35                    32                    11        3.4 (1.1–7.0)
Three brokers, 2,000 records/s (CPU µs/record)     85       190                    62                    71  1.2 (0.96–1.3), tie
Three brokers, 2,000 records/s (p50 ms)            20       9.2                    23                   5.4        3.6 (3.1–6.4)
Three brokers, 2,000 records/s (p99 ms)            49        68                    64                    18        2.7 (1.7–4.4)
==============================================  =====  ========  ====================  ====================  ===================

Measured on 2027-01-09 with kiel 0.21.0.dev0.

.. end cluster

.. begin service-cpu

=====================================  ====  ===========  ========  ===================  ==================  ====================  ================
\                                      kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)             ratio
=====================================  ====  ===========  ========  ===================  ==================  ====================  ================
Consume batches                         2.8           13       5.6                  3.8                                       3.4  0.83 (0.80–0.96)
Consume single records                  5.6                    8.6                  140                                       4.0     1.4 (1.3–1.6)
Run a handler per record                 15                     10                  9.3                                       4.3     3.4 (3.3–3.9)
Run 100 handlers that each await 1 ms    25                     17                   16                                               1.6 (1.4–1.7)
Produce bursts of 1,000                 6.5           15        16                  8.8                  31                   3.5     1.9 (1.4–1.9)
Produce from 50 tasks that each await    12                     23                                       29                        0.53 (0.52–0.54)
Produce and await one at a time         190                    260                  290                 120                    71     2.7 (2.5–2.8)
Produce transactions of ten              95                    140                  140                                        69     1.4 (1.2–1.4)
=====================================  ====  ===========  ========  ===================  ==================  ====================  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end service-cpu

.. begin bulk

===================================================  =========  ===========  ========  ===================  ====================  ============  =====================
\                                                         kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                  ratio
===================================================  =========  ===========  ========  ===================  ====================  ============  =====================
Consume                                              9,500,000      960,000   710,000            1,400,000             1,100,000       180,000          6.6 (6.1–9.6)
Consume 1 KiB values                                 1,500,000                                                           900,000                        1.7 (1.1–2.0)
Consume batches of one                               5,200,000      140,000   550,000                                  1,100,000                        4.7 (3.4–6.5)
Consume transactions of one                          3,600,000                                                         1,000,000                        3.6 (3.5–6.4)
Consume JSON, kiel's default against json.loads [1]    920,000                200,000                                    210,000                        4.3 (2.7–4.6)
Consume JSON, all clients with msgspec [1]           1,100,000                530,000                                  1,100,000                1.041 (0.94–1.7), tie
Consume gzip                                         3,700,000                                                           580,000                        6.4 (6.0–6.4)
Consume snappy                                       6,400,000                                                         1,700,000                        3.7 (3.4–6.5)
Consume lz4                                          7,800,000                                                         1,400,000                        5.6 (4.2–7.5)
Consume zstd                                         6,000,000                                                         1,800,000                        3.4 (3.3–3.6)
Consume over TLS                                     4,800,000                                                         1,800,000                        2.6 (2.1–4.2)
Consume over a 20 ms link                            1,400,000                                                         1,300,000                      1.1 (1.029–1.3)
Produce                                              2,400,000      780,000   160,000                                  1,300,000        44,000          1.8 (1.7–1.9)
Produce over TLS                                     2,000,000                                                         1,100,000                        1.8 (1.7–1.9)
Produce 1 kB values over a 20 ms link                  110,000                 36,000                                     41,000                        2.6 (1.2–2.7)
Produce transactions of 10,000                       1,000,000                                                           580,000                  1.8 (0.87–2.3), tie
===================================================  =========  ===========  ========  ===================  ====================  ============  =====================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

[1] Measured on 2027-01-09 with kiel 0.21.0.dev0.

.. end bulk

.. begin latency

=============================================  ====  ========  ===================  ==================  ====================  =================
\                                              kiel  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)              ratio
=============================================  ====  ========  ===================  ==================  ====================  =================
Produce and await one at a time (p50)          0.27      0.35                 0.28                0.19                  0.13      2.0 (2.0–2.1)
Produce and consume 200 records/s (p50)        0.62      0.79                 0.60                                            1.035 (1.012–1.6)
Produce 500 records/s over a 20 ms link (p50)    24        31                                                             31   0.77 (0.76–0.77)
=============================================  ====  ========  ===================  ==================  ====================  =================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end latency

.. begin lag

=============================================  ====  ===========  ========  ===================  ===================  ================
\                                              kiel  kiel (pure)  aiokafka  aiokafka (yielding)  confluent (asyncio)             ratio
=============================================  ====  ===========  ========  ===================  ===================  ================
Consume in a web server (event-loop lag, p99)   1.3          4.6        64                  7.7                  4.5  0.30 (0.23–0.31)
Consume in a web server (HTTP response, p99)    2.4          8.2        63                   11                   12  0.22 (0.20–0.29)
=============================================  ====  ===========  ========  ===================  ===================  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end lag

.. begin resources

============================  ====  ===========  ========  ===================  ====================  ============  ================
\                             kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python             ratio
============================  ====  ===========  ========  ===================  ====================  ============  ================
Import the client (ms)         100                     62                                        6.4                      16 (13–18)
Consume (peak MiB)              42           48        47                   92                    88            67  0.90 (0.77–0.93)
Idle group member (CPU ms/s)   1.9                    2.4                 0.97                                         2.0 (1.7–2.2)
============================  ====  ===========  ========  ===================  ====================  ============  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end resources

.. begin scaling

===============================================  ================================
\                                                                            kiel
===============================================  ================================
1,000 handlers of 100 ms (records/s)                          9,700 (9,700–9,900)
1,000 handlers of 100 ms, Zipf keys (records/s)                 1,000 (940–1,000)
Consume 10 partitions (records/s)                9,300,000 (7,900,000–10,000,000)
Consume 1,000 partitions (records/s)              4,400,000 (3,300,000–4,600,000)
Produce bursts, unsampled trace (CPU µs/record)                        11 (11–12)
Produce bursts, sampled trace (CPU µs/record)                          54 (51–57)
===============================================  ================================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end scaling

.. begin avro

============================  ====  =====================  =======================
\                             kiel  confluent serializers                    ratio
============================  ====  =====================  =======================
Produce dicts (µs)              22                     22  1.006 (0.95–1.025), tie
Consume dicts (µs)             7.0                     24         0.29 (0.29–0.30)
Produce pydantic models (µs)    27                     27  1.025 (0.96–1.040), tie
Consume pydantic models (µs)    12                     32         0.36 (0.34–0.36)
============================  ====  =====================  =======================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end avro

.. begin share_group

=====================================  =========  ===============  =====  ================
\                                           kiel  confluent-kafka  floor             ratio
=====================================  =========  ===============  =====  ================
limit 10: throughput (records/s)           6,100            2,700            2.3 (2.1–2.4)
limit 10: CPU time per record (µs)            28               15     17     1.9 (1.7–2.0)
limit 100: throughput (records/s)        140,000           26,000            5.5 (5.2–6.1)
limit 100: CPU time per record (µs)          2.7              2.2    1.6     1.2 (1.2–1.3)
limit 500: throughput (records/s)        830,000          270,000            3.0 (2.9–3.1)
limit 500: CPU time per record (µs)         0.59             0.81         0.73 (0.70–0.76)
limit 2,000: throughput (records/s)    2,400,000          700,000            3.5 (2.9–3.8)
limit 2,000: CPU time per record (µs)       0.23             0.67         0.34 (0.31–0.37)
=====================================  =========  ===============  =====  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end share_group

.. begin browser_streams

========================================================  ====  ===============  =====================
\                                                         kiel  minimal handler                  ratio
========================================================  ====  ===============  =====================
SSE, 1,000 pages: CPU time (µs)                             19               22       0.85 (0.77–0.92)
SSE, 1,000 pages: p99 delay (ms)                            21               24   0.89 (0.42–1.1), tie
SSE, 5,000 pages: CPU time (µs)                             18               31       0.59 (0.55–0.85)
SSE, 5,000 pages: p99 delay (ms)                            93              240       0.38 (0.32–0.88)
WebSocket, 1,000 pages: CPU time (µs)                       20               34       0.57 (0.53–0.66)
WebSocket, 1,000 pages: p99 delay (ms)                      25               62       0.40 (0.25–0.75)
WebSocket, 5,000 pages: CPU time (µs)                       20               41       0.50 (0.37–0.53)
WebSocket, 5,000 pages: p99 delay (ms)                     100              310       0.33 (0.31–0.39)
SSE, 1,000 resuming pages: longest live delay (ms)         210              160        1.3 (1.024–1.5)
SSE, 1,000 new pages: longest live delay (ms)              210              140          1.5 (1.2–1.6)
WebSocket, 1,000 resuming pages: longest live delay (ms)   240              230  1.039 (0.90–1.1), tie
WebSocket, 1,000 new pages: longest live delay (ms)        270              240        1.2 (1.013–1.3)
========================================================  ====  ===============  =====================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end browser_streams

.. begin broker_faults

==============================================  =============  ========  ===============  ===============  ================
\                                                        kiel  aiokafka  confluent-kafka  leader election             ratio
==============================================  =============  ========  ===============  ===============  ================
Dead host, longest wait (s)                                30        40               62                   0.75 (0.38–0.75)
Dead host with fast_failover, longest wait (s)  9.3 (8.0–9.8)                                         8.5
Slow broker, longest wait (s)                              12       6.0               27                      2.0 (2.0–2.0)
Slow broker, median wait (s)                              4.9       4.5               18                      1.1 (1.1–1.1)
==============================================  =============  ========  ===============  ===============  ================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end broker_faults

.. begin outage_recovery

=====================================  =====  ========  ===============  ======================
\                                       kiel  aiokafka  confluent-kafka                   ratio
=====================================  =====  ========  ===============  ======================
Awaited produce, 100 requests/s (s)    0.040     0.041            0.053  0.97 (0.77–1.012), tie
Produce and flush, 100 requests/s (s)    1.1       1.1              1.1       1.003 (1.003–1.2)
Awaited produce, 500 requests/s (s)    0.097      0.41             0.12  0.77 (0.76–1.004), tie
Produce and flush, 500 requests/s (s)   0.44      0.83             0.41     1.1 (0.76–1.1), tie
=====================================  =====  ========  ===============  ======================

Measured on 2027-01-05 with kiel 0.20.0, compiled record codec; confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0, fastavro 1.16.0, pydantic 2.14.4; an earlier Python than kiel requires, named in ``benchmarks/results.json`` (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end outage_recovery

.. begin shop

=========================================  ====  ========  =====================
\                                          kiel  aiokafka                  ratio
=========================================  ====  ========  =====================
CPU time per order, 30 orders/s (ms)        5.3       4.5          1.2 (1.1–1.2)
Order to invoice (p50), 30 orders/s (ms)    7.4       6.3          1.2 (1.1–1.2)
CPU time per order, 100 orders/s (ms)       4.1       3.7          1.1 (1.1–1.1)
Order to invoice (p50), 100 orders/s (ms)   5.5       4.9          1.1 (1.1–1.1)
CPU time per order at saturation (ms)      0.93      0.91  1.017 (0.71–1.1), tie
Catch-up, 100 orders/s (s)                 0.37      0.34    1.1 (0.85–1.3), tie
=========================================  ====  ========  =====================

Measured on 2027-01-09 with kiel 0.21.0.dev0.

.. end shop

.. begin summary

**kiel is faster**

- Backlog in a web server, p99 event-loop lag (ms): kiel 1.3; aiokafka 64; aiokafka (yielding) 7.7; confluent (asyncio) 4.5
- ``consume()`` loop over a backlog, CPU time (µs/record): kiel 12; aiokafka 17
- Bulk consuming (records/s): kiel 9,500,000; aiokafka 710,000; confluent (asyncio) 1,400,000; confluent (blocking) 1,100,000; kafka-python 180,000
- Bulk producing (records/s): kiel 2,400,000; aiokafka 160,000; confluent (blocking) 1,300,000; kafka-python 44,000
- Backlog with keys and headers, CPU time (µs/record): kiel 2.8; aiokafka 5.6; confluent (asyncio) 3.8; confluent (blocking) 3.4
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 85; aiokafka 190
- ``consume_until_closed()``, the recommended loop, at 5,000 records/s, CPU time (µs/record): kiel 14; aiokafka 120
- Awaiting each ``produce()``, CPU time (µs/record): kiel 190; aiokafka 260; confluent (asyncio) 290

**kiel ties**

- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,000; aiokafka 970
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 85; confluent (blocking) 71

**kiel is slower**

- Live traffic on three brokers at 10 records/s, CPU time (µs/record): kiel 1,800; aiokafka 1,400; confluent (blocking) 350
- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,000; confluent (blocking) 240
- Live traffic on three brokers at 2,000 records/s, median latency (ms): kiel 20; aiokafka 9.2; confluent (blocking) 5.4
- ``consume_until_closed()`` at 5,000 records/s, median latency (ms): kiel 13; aiokafka 1.4
- ``process()``, CPU time (µs/record): kiel 15; aiokafka 10; confluent (asyncio) 9.3; confluent (blocking) 4.3
- Awaiting each ``produce()``, CPU time (µs/record): kiel 190; confluent (thread) 120; confluent (blocking) 71
- The shop at 30 orders/s, CPU time (ms/order): kiel 5.3; aiokafka 4.5

.. end summary
