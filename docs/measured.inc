.. begin machine

Environment: compiled record codec; confluent-kafka 2.17.0, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.3, msgspec 0.23.0, fastavro 1.17.0, pydantic 2.14.4; Python 3.15.1 (GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores (AMD EPYC, family 23, model 1).

.. end machine

.. begin consume-loop

======================================  ======  ========  ================
\                                         kiel  aiokafka             ratio
======================================  ======  ========  ================
GroupedConsumer (records/s)             98,000    53,000     1.8 (1.6–2.0)
ManagedConsumer (records/s)             96,000    53,000     1.8 (1.7–1.9)
consume_until_closed() (records/s)      91,000    53,000     1.7 (1.5–2.4)
GroupedConsumer (CPU µs/record)             10        19  0.55 (0.50–0.61)
ManagedConsumer (CPU µs/record)             10        19  0.56 (0.52–0.61)
consume_until_closed() (CPU µs/record)      11        19  0.58 (0.42–0.68)
======================================  ======  ========  ================

Measured on 2027-01-09 with kiel 0.22.0.

.. end consume-loop

.. begin live

=======================================================  ====  ========  ====================  =====  ====================
\                                                        kiel  aiokafka  confluent (blocking)  floor                 ratio
=======================================================  ====  ========  ====================  =====  ====================
500 records/s (CPU µs/record)                             180     1,100                   230    530  0.77 (0.76–3.3), tie
500 records/s (p50 ms)                                     13       2.3                   1.2    1.3           11 (1.1–12)
5,000 records/s (CPU µs/record)                            29       120                    52     80  0.55 (0.51–1.9), tie
5,000 records/s (p50 ms)                                   16       5.5                   2.9    4.3         5.7 (2.0–6.0)
5,000 records/s (p99 ms)                                   29        10                   8.7     12         3.3 (1.4–4.2)
500 records/s, consume_until_closed() (CPU µs/record)     190     1,100                                   0.17 (0.17–0.18)
500 records/s, consume_until_closed() (p50 ms)             14       2.2                                      6.3 (5.9–7.3)
500 records/s, consume_until_closed() (p99 ms)             25       5.1                                      4.9 (2.0–5.7)
5,000 records/s, consume_until_closed() (CPU µs/record)    32       120                                   0.27 (0.26–0.30)
5,000 records/s, consume_until_closed() (p50 ms)           18       4.9                                      3.7 (3.3–4.0)
5,000 records/s, consume_until_closed() (p99 ms)           32        12                                      2.7 (2.0–3.9)
=======================================================  ====  ========  ====================  =====  ====================

Measured on 2027-01-10 with kiel 0.22.0.

.. end live

.. begin cluster

==============================================  =====  ========  ====================  ====================  ====================
\                                                kiel  aiokafka  aiokafka (min bytes)  confluent (blocking)                 ratio
==============================================  =====  ========  ====================  ====================  ====================
Three brokers, 10 records/s (CPU µs/record)     1,900     1,600                 9,900                   340         5.5 (5.2–6.1)
Three brokers, 10 records/s (p50 ms)              2.9       3.1                    18                   2.3         1.3 (1.2–1.5)
Three brokers, 200 records/s (CPU µs/record)    1,300     1,300                   690                   270         4.9 (4.7–5.2)
Three brokers, 200 records/s (p50 ms)             2.7       2.8                    16                   2.2         1.2 (1.2–1.3)
Three brokers, 500 records/s (CPU µs/record)      280       880                   300                   230         1.2 (1.1–1.5)
Three brokers, 500 records/s (p50 ms)              19       9.3                    21                   4.9         3.8 (2.7–5.1)
Three brokers, 500 records/s (p99 ms)              34        23                    43                    20   1.8 (0.66–2.4), tie
Three brokers, 2,000 records/s (CPU µs/record)     78       200                    81                    80  0.97 (0.91–1.1), tie
Three brokers, 2,000 records/s (p50 ms)            29        17                    28                    11         2.5 (2.3–2.8)
Three brokers, 2,000 records/s (p99 ms)            50        80                    50                    22         2.3 (1.9–2.7)
==============================================  =====  ========  ====================  ====================  ====================

Measured on 2027-01-10 with kiel 0.22.0.

.. end cluster

.. begin service-cpu

=====================================  ====  ===========  ========  ===================  ==================  ====================  ================
\                                      kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)             ratio
=====================================  ====  ===========  ========  ===================  ==================  ====================  ================
Consume batches [1]                      12           40        18                  9.6                                       9.2     1.3 (1.2–1.4)
Consume single records [1]               14                     26                  260                                       9.3     1.5 (1.2–1.6)
Run a handler per record                 36                     25                   21                                        10     3.6 (2.6–4.2)
Run 100 handlers that each await 1 ms    62                     38                   36                                               1.7 (1.2–2.0)
Produce bursts of 1,000                  20           40        44                   17                  46                   9.4     2.1 (1.6–2.4)
Produce from 50 tasks that each await    42                     65                                       62                        0.68 (0.57–0.74)
Produce and await one at a time         500                    730                  730                 320                   150     3.4 (2.9–4.7)
Produce transactions of ten             350                    410                  440                                       170     2.0 (1.6–2.1)
=====================================  ====  ===========  ========  ===================  ==================  ====================  ================

Measured on 2027-01-10 with kiel 0.22.0.

[1] Measured on 2027-01-09 with kiel 0.22.0.

.. end service-cpu

.. begin bulk

===============================================  =========  ===========  ========  ===================  ====================  ============  ====================
\                                                     kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                 ratio
===============================================  =========  ===========  ========  ===================  ====================  ============  ====================
Consume                                          1,800,000      330,000   350,000              590,000             1,000,000        92,000         1.7 (1.6–2.8)
Consume 1 KiB values                               300,000                                                           390,000                0.76 (0.54–1.1), tie
Consume batches of one                           1,100,000       52,000   220,000                                    690,000                       1.6 (1.3–4.5)
Consume transactions of one                      1,000,000                                                           510,000                       2.1 (1.9–3.5)
Consume JSON, kiel's default against json.loads    660,000                110,000                                    170,000                       3.9 (2.9–5.0)
Consume JSON, all clients with msgspec             700,000                270,000                                    570,000                 1.2 (0.97–1.4), tie
Consume gzip                                     1,700,000                                                           860,000                       1.9 (1.5–2.9)
Consume snappy                                   2,100,000                                                         1,000,000                       2.0 (2.0–2.7)
Consume lz4                                      2,200,000                                                           990,000                       2.3 (1.9–4.9)
Consume zstd                                     2,100,000                                                           720,000                       2.9 (2.0–4.3)
Consume over TLS                                 1,300,000                                                           640,000                 2.0 (0.97–2.0), tie
Consume over a 20 ms link                        1,100,000                                                           680,000                       1.6 (1.2–1.9)
Produce                                            640,000      270,000    66,000                                    550,000        21,000   1.2 (0.86–1.6), tie
Produce over TLS                                   650,000                                                           400,000                       1.7 (1.2–1.9)
Produce 1 kB values over a 20 ms link               87,000                 31,000                                     34,000                       2.6 (2.5–2.7)
Produce transactions of 10,000                     390,000                                                           330,000                 1.2 (0.91–2.8), tie
===============================================  =========  ===========  ========  ===================  ====================  ============  ====================

Measured on 2027-01-10 with kiel 0.22.0.

.. end bulk

.. begin latency

=============================================  ====  ========  ===================  ==================  ====================  ================
\                                              kiel  aiokafka  confluent (asyncio)  confluent (thread)  confluent (blocking)             ratio
=============================================  ====  ========  ===================  ==================  ====================  ================
Produce and await one at a time (p50)          0.60      0.96                 0.72                0.49                  0.30     2.0 (1.9–3.3)
Produce and consume 200 records/s (p50)         2.3       2.3                  2.1                                             1.1 (1.032–1.5)
Produce 500 records/s over a 20 ms link (p50)    26        34                                                             33  0.79 (0.78–0.80)
=============================================  ====  ========  ===================  ==================  ====================  ================

Measured on 2027-01-10 with kiel 0.22.0.

.. end latency

.. begin lag

=============================================  ====  ===========  ========  ===================  ===================  ===================
\                                              kiel  kiel (pure)  aiokafka  aiokafka (yielding)  confluent (asyncio)                ratio
=============================================  ====  ===========  ========  ===================  ===================  ===================
Consume in a web server (event-loop lag, p99)   4.3          5.6       170                  6.7                  3.6  1.2 (0.95–3.2), tie
=============================================  ====  ===========  ========  ===================  ===================  ===================

Measured on 2027-01-10 with kiel 0.22.0.

.. end lag

.. begin resources

============================  ====  ===========  ========  ===================  ====================  ============  ====================
\                             kiel  kiel (pure)  aiokafka  confluent (asyncio)  confluent (blocking)  kafka-python                 ratio
============================  ====  ===========  ========  ===================  ====================  ============  ====================
Consume (peak MiB)              52           66        54                   93                    88            70  0.97 (0.95–1.1), tie
Idle group member (CPU ms/s)   2.7                    3.4                  1.2                                             2.2 (2.0–2.3)
============================  ====  ===========  ========  ===================  ====================  ============  ====================

Measured on 2027-01-10 with kiel 0.22.0.

.. end resources

.. begin scaling

===============================================  ===============================
\                                                                           kiel
===============================================  ===============================
1,000 handlers of 100 ms (records/s)                         9,600 (9,100–9,700)
1,000 handlers of 100 ms, Zipf keys (records/s)                1,200 (970–1,300)
Consume 10 partitions (records/s)                1,800,000 (1,600,000–2,100,000)
Consume 1,000 partitions (records/s)               1,200,000 (810,000–1,300,000)
Produce bursts, unsampled trace (CPU µs/record)                       32 (29–45)
Produce bursts, sampled trace (CPU µs/record)                      150 (120–210)
===============================================  ===============================

Measured on 2027-01-10 with kiel 0.22.0.

.. end scaling

.. begin avro

============================  ====  =====================  ======================
\                             kiel  confluent serializers                   ratio
============================  ====  =====================  ======================
Produce dicts (µs)              57                     60  0.94 (0.93–1.042), tie
Consume dicts (µs)              22                     39        0.57 (0.51–0.59)
Produce pydantic models (µs)    80                    100    0.78 (0.78–1.1), tie
Consume pydantic models (µs)    51                     70        0.74 (0.60–0.76)
============================  ====  =====================  ======================

Measured on 2027-01-10 with kiel 0.22.0.

.. end avro

.. begin share_group

=====================================  =======  ===============  =====  ===================
\                                         kiel  confluent-kafka  floor                ratio
=====================================  =======  ===============  =====  ===================
limit 10: throughput (records/s)         1,600            1,500         1.1 (0.91–1.2), tie
limit 10: CPU time per record (µs)         150               55     88        2.7 (2.5–3.2)
limit 100: throughput (records/s)       29,000           15,000               2.0 (1.7–2.3)
limit 100: CPU time per record (µs)         14              7.6    8.1        1.8 (1.7–2.1)
limit 500: throughput (records/s)      160,000          110,000               1.5 (1.3–2.2)
limit 500: CPU time per record (µs)        3.1              2.9         1.1 (0.72–1.2), tie
limit 2,000: throughput (records/s)    510,000          220,000               2.3 (2.0–2.5)
limit 2,000: CPU time per record (µs)      1.1              2.6            0.41 (0.38–0.49)
=====================================  =======  ===============  =====  ===================

Measured on 2027-01-10 with kiel 0.22.0.

.. end share_group

.. begin browser_streams

========================================================  ====  ===============  ======================
\                                                         kiel  minimal handler                   ratio
========================================================  ====  ===============  ======================
SSE, 1,000 pages: CPU time (µs)                             52               62  0.84 (0.76–1.020), tie
SSE, 1,000 pages: p99 delay (ms)                            79               76   1.033 (0.90–1.2), tie
SSE, 5,000 pages: CPU time (µs)                             46               56        0.83 (0.57–0.97)
SSE, 5,000 pages: p99 delay (ms)                           260              320    0.83 (0.35–1.1), tie
WebSocket, 1,000 pages: CPU time (µs)                       39               58        0.68 (0.58–0.78)
WebSocket, 1,000 pages: p99 delay (ms)                      50               78        0.65 (0.22–0.92)
WebSocket, 5,000 pages: CPU time (µs)                       38               79        0.47 (0.40–0.65)
WebSocket, 5,000 pages: p99 delay (ms)                     210              660        0.33 (0.27–0.75)
SSE, 1,000 resuming pages: longest live delay (ms)         800              860    0.93 (0.74–1.5), tie
SSE, 1,000 new pages: longest live delay (ms)              670              670   0.997 (0.66–2.0), tie
WebSocket, 1,000 resuming pages: longest live delay (ms)   720              750    0.95 (0.69–1.8), tie
WebSocket, 1,000 new pages: longest live delay (ms)        620              620   0.999 (0.57–1.6), tie
========================================================  ====  ===============  ======================

Measured on 2027-01-10 with kiel 0.22.0.

.. end browser_streams

.. begin broker_faults

==============================================  ============  ========  ===============  ===============  ================
\                                                       kiel  aiokafka  confluent-kafka  leader election             ratio
==============================================  ============  ========  ===============  ===============  ================
Dead host, longest wait (s)                               30        80               62                   0.49 (0.49–0.49)
Dead host with fast_failover, longest wait (s)  9.3 (8.3–10)                                         8.5
Slow broker, longest wait (s)                             12       6.0               27                      1.9 (1.9–2.0)
Slow broker, median wait (s)                             4.9       4.5               18                      1.1 (1.1–1.1)
==============================================  ============  ========  ===============  ===============  ================

Measured on 2027-01-09 with kiel 0.22.0.

.. end broker_faults

.. begin outage_recovery

=============================================  ====  ========  ===============  ====================
\                                              kiel  aiokafka  confluent-kafka                 ratio
=============================================  ====  ========  ===============  ====================
Awaited produce, 100 requests/s (s)            0.17      0.18             0.23      0.90 (0.85–0.97)
Produce and flush, 100 requests/s (s)          0.28      0.28             0.41  0.97 (0.85–1.2), tie
Awaited produce, 500 requests/s (s)            0.44       1.4             0.39   1.1 (0.84–1.3), tie
Produce and flush, 500 requests/s (s) [1] [2]   4.9        10               10      0.49 (0.25–0.58)
=============================================  ====  ========  ===============  ====================

Measured on 2027-01-10 with kiel 0.22.0.

[1] aiokafka still had a backlog after 10 s, and was stopped, in 5 of 5 runs.

[2] confluent-kafka still had a backlog after 10 s, and was stopped, in 5 of 5 runs.

.. end outage_recovery

.. begin shop

=========================================  ====  ========  ====================
\                                          kiel  aiokafka                 ratio
=========================================  ====  ========  ====================
CPU time per order, 30 orders/s (ms)         11       9.0         1.2 (1.2–1.2)
Order to invoice (p50), 30 orders/s (ms)     15        12         1.2 (1.2–1.3)
CPU time per order, 100 orders/s (ms)       6.5       6.0       1.1 (1.033–1.1)
Order to invoice (p50), 100 orders/s (ms)    69        48         1.4 (1.1–1.6)
CPU time per order at saturation (ms)       2.3       2.1   1.1 (0.93–1.2), tie
Catch-up, 100 orders/s (s)                 0.85      0.87  0.98 (0.94–1.4), tie
=========================================  ====  ========  ====================

Measured on 2027-01-10 with kiel 0.22.0.

.. end shop

.. begin summary

**kiel is faster**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.3; aiokafka 170
- ``consume()`` loop over a backlog, CPU time (µs/record): kiel 10; aiokafka 19
- Bulk consuming (records/s): kiel 1,800,000; aiokafka 350,000; confluent (asyncio) 590,000; confluent (blocking) 1,000,000; kafka-python 92,000
- Bulk producing (records/s): kiel 640,000; aiokafka 66,000; kafka-python 21,000
- Backlog with keys and headers, CPU time (µs/record): kiel 12; aiokafka 18
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 78; aiokafka 200
- ``consume_until_closed()``, the recommended loop, at 5,000 records/s, CPU time (µs/record): kiel 32; aiokafka 120
- Awaiting each ``produce()``, CPU time (µs/record): kiel 500; aiokafka 730; confluent (asyncio) 730

**kiel ties**

- Backlog in a web server, p99 event-loop lag (ms): kiel 4.3; aiokafka (yielding) 6.7; confluent (asyncio) 3.6
- Bulk producing (records/s): kiel 640,000; confluent (blocking) 550,000
- Live traffic on three brokers at 2,000 records/s, CPU time (µs/record): kiel 78; confluent (blocking) 80

**kiel is slower**

- Backlog with keys and headers, CPU time (µs/record): kiel 12; confluent (asyncio) 9.6; confluent (blocking) 9.2
- Live traffic on three brokers at 10 records/s, CPU time (µs/record): kiel 1,900; aiokafka 1,600; confluent (blocking) 340
- Live traffic on three brokers at 200 records/s, CPU time (µs/record): kiel 1,300; aiokafka 1,300; confluent (blocking) 270
- Live traffic on three brokers at 2,000 records/s, median latency (ms): kiel 29; aiokafka 17; confluent (blocking) 11
- ``consume_until_closed()`` at 5,000 records/s, median latency (ms): kiel 18; aiokafka 4.9
- ``process()``, CPU time (µs/record): kiel 36; aiokafka 25; confluent (asyncio) 21; confluent (blocking) 10
- Awaiting each ``produce()``, CPU time (µs/record): kiel 500; confluent (thread) 320; confluent (blocking) 150
- The shop at 30 orders/s, CPU time (ms/order): kiel 11; aiokafka 9.0

.. end summary
