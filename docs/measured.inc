.. begin machine

Environment: compiled record codec; confluent-kafka 2.17.0, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.3, msgspec 0.23.0, fastavro 1.17.0, pydantic 2.14.4; Python 3.15.1 (GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 25, model 1).

.. end machine

.. begin consume-loop

======================================  =======  ========  ================
\                                          kiel  aiokafka             ratio
======================================  =======  ========  ================
GroupedConsumer (records/s)             110,000    89,000   1.3 (1.043–1.8)
ManagedConsumer (records/s)             160,000    78,000     2.1 (1.6–3.0)
consume_until_closed() (records/s)      100,000    58,000     1.8 (1.3–2.2)
GroupedConsumer (CPU µs/record)             8.9        11  0.80 (0.55–0.96)
ManagedConsumer (CPU µs/record)             6.2        13  0.48 (0.34–0.62)
consume_until_closed() (CPU µs/record)      9.5        17  0.55 (0.45–0.78)
======================================  =======  ========  ================

Measured on 2027-01-09 with kiel 0.21.0.

.. end consume-loop

.. begin live

=======================================================  ====  ========  ====================  =====  ================
\                                                        kiel  aiokafka  confluent (blocking)  floor             ratio
=======================================================  ====  ========  ====================  =====  ================
500 records/s (CPU µs/record)                             150       760                   170    370  0.84 (0.75–0.92)
500 records/s (p50 ms)                                     13       1.3                  0.80   0.97        16 (12–18)
500 records/s (p99 ms)                                     24       3.3                   2.5    2.3      9.5 (5.1–16)
5,000 records/s (CPU µs/record)                            23       110                    55     76  0.41 (0.40–0.48)
5,000 records/s (p50 ms)                                   15       2.6                   1.4    2.2       11 (8.1–15)
5,000 records/s (p99 ms)                                   28       8.9                   5.5    5.6     5.1 (4.1–7.6)
500 records/s, consume_until_closed() (CPU µs/record)     170       760                               0.22 (0.21–0.23)
500 records/s, consume_until_closed() (p50 ms)             13       1.1                                    12 (9.8–13)
500 records/s, consume_until_closed() (p99 ms)             24       3.2                                   7.3 (6.7–12)
5,000 records/s, consume_until_closed() (CPU µs/record)    28       120                               0.24 (0.22–0.26)
5,000 records/s, consume_until_closed() (p50 ms)           16       2.3                                  7.1 (6.7–8.3)
5,000 records/s, consume_until_closed() (p99 ms)           30       5.5                                  5.4 (5.0–7.1)
=======================================================  ====  ========  ====================  =====  ================

Measured on 2027-01-09 with kiel 0.21.0.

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

Measured on 2027-01-09 with kiel 0.21.0.dev0, fastavro 1.16.0.

.. end cluster

.. begin service-cpu

=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
\                                      kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)                ratio
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================
Consume batches                         7.8           21        11                  6.6                                       6.3        1.2 (1.1–1.9)
Consume single records                  9.7                     19                  150                                       5.6        1.7 (1.2–2.2)
Run a handler per record                 21                     18                   16                                       6.4        3.2 (2.5–3.6)
Run 100 handlers that each await 1 ms    41                     37                   28                                            1.5 (0.97–2.0), tie
Produce bursts of 1,000                  15           32        30                   15                  59                   9.5        1.5 (1.2–2.6)
Produce from 50 tasks that each await    26                     44                                       63                           0.58 (0.34–0.78)
Produce and await one at a time         250                    320                  470                 210                   110        2.2 (1.8–3.0)
Produce transactions of ten             170                    250                  260                                       140  1.2 (0.88–1.6), tie
=====================================  ====  ===========  ========  ===================  ==================  ====================  ===================

Measured on 2027-01-09 with kiel 0.21.0.

.. end service-cpu

.. begin bulk

===============================================  =========  ===========  ========  ===================  ====================  ============  ======================
\                                                     kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                   ratio
===============================================  =========  ===========  ========  ===================  ====================  ============  ======================
Consume                                          2,100,000      400,000   430,000              520,000               690,000        90,000           3.0 (1.8–3.5)
Consume 1 KiB values                               300,000                                                           440,000                  0.68 (0.57–1.2), tie
Consume batches of one                           1,900,000       75,000   190,000                                    570,000                         3.2 (1.9–5.7)
Consume transactions of one                      1,300,000                                                           340,000                         3.9 (2.4–4.6)
Consume JSON, kiel's default against json.loads    450,000                120,000                                    190,000                         2.4 (2.1–3.2)
Consume JSON, all clients with msgspec             570,000                230,000                                    750,000                0.76 (0.70–1.035), tie
Consume gzip                                     1,500,000                                                           770,000                         1.9 (1.7–2.4)
Consume snappy                                   2,300,000                                                           680,000                         3.3 (2.8–3.9)
Consume lz4                                      2,300,000                                                           990,000                         2.3 (1.7–3.0)
Consume zstd                                     2,200,000                                                           810,000                         2.7 (2.1–4.0)
Consume over TLS                                 1,400,000                                                           810,000                   1.7 (0.83–2.5), tie
Consume over a 20 ms link                        1,100,000                                                           780,000                         1.4 (1.3–1.5)
Produce                                            900,000      360,000    68,000                                    580,000        27,000           1.5 (1.1–2.1)
Produce over TLS                                   740,000                                                           480,000                         1.5 (1.1–2.1)
Produce 1 kB values over a 20 ms link               90,000                 30,000                                     32,000                         2.8 (2.4–3.3)
Produce transactions of 10,000                     380,000                                                           240,000                         1.6 (1.3–1.9)
===============================================  =========  ===========  ========  ===================  ====================  ============  ======================

Measured on 2027-01-09 with kiel 0.21.0.

.. end bulk

.. begin latency

=============================================  ====  ========  ===================  ==================  ====================  ================
\                                              kiel  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)             ratio
=============================================  ====  ========  ===================  ==================  ====================  ================
Produce and await one at a time (p50)          0.36      0.46                 0.47                0.33                  0.21     1.7 (1.4–2.4)
Produce and consume 200 records/s (p50)         3.4       2.7                  2.7                                               1.2 (1.1–1.6)
Produce 500 records/s over a 20 ms link (p50)    27        35                                                             34  0.79 (0.76–0.90)
=============================================  ====  ========  ===================  ==================  ====================  ================

Measured on 2027-01-09 with kiel 0.21.0.

.. end latency

.. begin lag

=============================================  ====  ===========  ========  ===================  ===================  ===================
\                                              kiel  kiel (pure)  aiokafka  aiokafka (yielding)  confluent (asyncio)                ratio
=============================================  ====  ===========  ========  ===================  ===================  ===================
Consume in a web server (event-loop lag, p99)   4.4          6.6       100                  5.6                  3.3  1.3 (0.48–1.6), tie
Consume in a web server (HTTP response, p99)    6.2           13       110                   14                   19     0.45 (0.38–0.65)
=============================================  ====  ===========  ========  ===================  ===================  ===================

Measured on 2027-01-09 with kiel 0.21.0.

.. end lag

.. begin resources

============================  ====  ===========  ========  ===================  ====================  ============  =====================
\                             kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                  ratio
============================  ====  ===========  ========  ===================  ====================  ============  =====================
Import the client (ms)         420                    180                                         23                           19 (14–20)
Consume (peak MiB)              55           67        54                   93                    90            71  1.006 (0.90–1.1), tie
Idle group member (CPU ms/s)   4.6                    6.3                  2.8                                              1.7 (1.6–1.8)
============================  ====  ===========  ========  ===================  ====================  ============  =====================

Measured on 2027-01-09 with kiel 0.21.0.

.. end resources

.. begin scaling

===============================================  ===============================
\                                                                           kiel
===============================================  ===============================
1,000 handlers of 100 ms (records/s)                         8,600 (8,000–9,200)
1,000 handlers of 100 ms, Zipf keys (records/s)                1,200 (730–1,300)
Consume 10 partitions (records/s)                1,700,000 (1,500,000–2,300,000)
Consume 1,000 partitions (records/s)                 980,000 (660,000–1,100,000)
Produce bursts, unsampled trace (CPU µs/record)                       29 (25–36)
Produce bursts, sampled trace (CPU µs/record)                      130 (120–180)
===============================================  ===============================

Measured on 2027-01-09 with kiel 0.21.0.

.. end scaling

.. begin avro

============================  ====  =====================  ====================
\                             kiel  confluent serializers                 ratio
============================  ====  =====================  ====================
Produce dicts (µs)              58                     63  0.92 (0.91–1.1), tie
Consume dicts (µs)              33                     49      0.68 (0.50–0.75)
Produce pydantic models (µs)    84                     79   1.1 (0.92–1.1), tie
Consume pydantic models (µs)    39                     64      0.61 (0.44–0.83)
============================  ====  =====================  ====================

Measured on 2027-01-09 with kiel 0.21.0.

.. end avro

.. begin share_group

=====================================  =======  ===============  =====  ===================
\                                         kiel  confluent-kafka  floor                ratio
=====================================  =======  ===============  =====  ===================
limit 10: throughput (records/s)         1,200              910               1.3 (1.2–1.7)
limit 10: CPU time per record (µs)         210               73    120        2.9 (2.3–3.5)
limit 100: throughput (records/s)       32,000            8,900               3.5 (1.9–5.3)
limit 100: CPU time per record (µs)         12               10    4.9  1.2 (0.83–2.1), tie
limit 500: throughput (records/s)      380,000           87,000               4.3 (3.5–5.3)
limit 500: CPU time per record (µs)        1.3              3.2            0.41 (0.33–0.48)
limit 2,000: throughput (records/s)    530,000          170,000               3.2 (3.0–5.3)
limit 2,000: CPU time per record (µs)      1.1              3.2            0.33 (0.21–0.35)
=====================================  =======  ===============  =====  ===================

Measured on 2027-01-09 with kiel 0.21.0.

.. end share_group

.. begin browser_streams

========================================================  ====  ===============  ======================
\                                                         kiel  minimal handler                   ratio
========================================================  ====  ===============  ======================
SSE, 1,000 pages: CPU time (µs)                             54               63        0.87 (0.78–0.92)
SSE, 1,000 pages: p99 delay (ms)                            68               70  0.97 (0.78–1.005), tie
SSE, 5,000 pages: CPU time (µs)                             53               64        0.83 (0.45–0.90)
SSE, 5,000 pages: p99 delay (ms)                           290              340        0.83 (0.25–0.94)
WebSocket, 1,000 pages: CPU time (µs)                       68               87        0.78 (0.57–0.92)
WebSocket, 5,000 pages: CPU time (µs)                       59              120        0.48 (0.36–0.77)
WebSocket, 5,000 pages: p99 delay (ms)                     310            1,000        0.30 (0.19–0.83)
SSE, 1,000 resuming pages: longest live delay (ms)         440              540    0.81 (0.50–2.1), tie
SSE, 1,000 new pages: longest live delay (ms)              620              580     1.1 (0.86–1.5), tie
WebSocket, 1,000 resuming pages: longest live delay (ms)   790              910    0.86 (0.54–1.6), tie
WebSocket, 1,000 new pages: longest live delay (ms)        680              910    0.74 (0.57–2.2), tie
========================================================  ====  ===============  ======================

Measured on 2027-01-09 with kiel 0.21.0.

.. end browser_streams

.. begin broker_faults

==============================================  ============  ========  ===============  ===============  ================
\                                                       kiel  aiokafka  confluent-kafka  leader election             ratio
==============================================  ============  ========  ===============  ===============  ================
Dead host, longest wait (s)                               30        80               61                   0.49 (0.49–0.50)
Dead host with fast_failover, longest wait (s)  8.3 (7.6–10)                                         7.9
Slow broker, longest wait (s)                             12       6.0               27                      1.9 (1.9–2.0)
Slow broker, median wait (s)                             4.9       4.5               18                      1.1 (1.1–1.1)
==============================================  ============  ========  ===============  ===============  ================

Measured on 2027-01-09 with kiel 0.21.0.

.. end broker_faults

.. begin outage_recovery

=============================================  ====  ========  ===============  ======================
\                                              kiel  aiokafka  confluent-kafka                   ratio
=============================================  ====  ========  ===============  ======================
Awaited produce, 100 requests/s (s)             1.1       1.1              1.1      1.000 (0.72–1.000)
Produce and flush, 100 requests/s (s)          0.65      0.62              1.1       1.050 (1.013–1.1)
Awaited produce, 500 requests/s (s)            0.22      0.86             0.26  0.84 (0.62–1.011), tie
Produce and flush, 500 requests/s (s) [1] [2]  0.91       3.2              5.9        0.28 (0.27–0.96)
=============================================  ====  ========  ===============  ======================

Measured on 2027-01-09 with kiel 0.21.0.

[1] kiel still had a backlog after 10 s, and was stopped, in 1 of 5 runs. aiokafka still had a backlog after 10 s, and was stopped, in 1 of 5 runs.

[2] kiel still had a backlog after 10 s, and was stopped, in 1 of 5 runs. confluent-kafka still had a backlog after 10 s, and was stopped, in 1 of 5 runs.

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

Measured on 2027-01-09 with kiel 0.21.0.dev0, fastavro 1.16.0.

.. end shop

.. begin summary

**kiel is faster**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.4; aiokafka 100
- ``consume()`` loop over a backlog, CPU time (µs/record): kiel 8.9; aiokafka 11
- Bulk consuming (records/s): kiel 2,100,000; aiokafka 430,000; confluent (asyncio) 520,000; confluent (blocking) 690,000; kafka-python 90,000
- Bulk producing (records/s): kiel 900,000; aiokafka 68,000; confluent (blocking) 580,000; kafka-python 27,000
- Backlog with keys and headers, CPU time (µs/record): kiel 7.8; aiokafka 11
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 85; aiokafka 190
- ``consume_until_closed()``, the recommended loop, at 5,000 records/s, CPU time (µs/record): kiel 28; aiokafka 120
- Awaiting each ``produce()``, CPU time (µs/record): kiel 250; aiokafka 320; confluent (asyncio) 470

**kiel ties**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.4; aiokafka (yielding) 5.6; confluent (asyncio) 3.3
- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,000; aiokafka 970
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 85; confluent (blocking) 71
- ``process()``, CPU time (µs/record): kiel 21; aiokafka 18; confluent (asyncio) 16

**kiel is slower**

- Backlog with keys and headers, CPU time (µs/record): kiel 7.8; confluent (asyncio) 6.6; confluent (blocking) 6.3
- Live traffic on three brokers at 10 records/s, CPU time (µs/record): kiel 1,800; aiokafka 1,400; confluent (blocking) 350
- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,000; confluent (blocking) 240
- Live traffic on three brokers at 2,000 records/s, median latency (ms): kiel 20; aiokafka 9.2; confluent (blocking) 5.4
- ``consume_until_closed()`` at 5,000 records/s, median latency (ms): kiel 16; aiokafka 2.3
- ``process()``, CPU time (µs/record): kiel 21; confluent (blocking) 6.4
- Awaiting each ``produce()``, CPU time (µs/record): kiel 250; confluent (thread) 210; confluent (blocking) 110
- The shop at 30 orders/s, CPU time (ms/order): kiel 5.3; aiokafka 4.5

.. end summary
