.. begin machine

Measured on 2026-12-27 with kiel 0.10.0 (compiled record codec); confluent-kafka 2.16.2, aiokafka 0.15.0, kafka-python 3.0.13, tornado 6.6.2, orjson 3.13.0; Python 3.11.17 (conda-forge, GCC 15.3.0, PGO, LTO); Kafka 4.4.0; 2 cores.

.. end machine

.. begin service-cpu

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                         12.68      44.95     15.46                      13.39                                                 12.58
Consume single records                  14.40      79.26     21.38                     404.66                                                 12.14
Run a handler per record                37.57      78.59     33.10                      35.80                                                 16.36
Run 100 handlers that each await 1 ms   68.50     109.16     44.48                      57.89
Produce bursts of 1,000                 25.39      39.75     40.82                      27.11                     44.18                       10.43
Produce from 50 tasks that each await   31.36      63.45     65.67                                                64.42
Produce and await one at a time        403.77     471.69    564.17                     785.64                    271.28                      156.03
Produce transactions of ten            301.83     333.01    388.25                     369.62                                                167.17
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-cpu

.. begin service-rate

=====================================  ======  =========  ========  =========================  ========================  ==========================
\                                        kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=====================================  ======  =========  ========  =========================  ========================  ==========================
Consume batches                        78,758     22,259    64,542                     93,831                                               103,135
Consume single records                 69,286     12,615    46,715                      2,991                                               107,195
Run a handler per record               26,600     12,722    30,204                     31,131                                                71,028
Run 100 handlers that each await 1 ms  14,587      9,161    22,425                     18,912
Produce bursts of 1,000                37,142     24,399    22,937                     31,588                    24,020                      89,250
Produce from 50 tasks that each await  23,950     12,914    12,524                                               14,165
Produce and await one at a time         1,643      1,404       984                      1,108                     1,730                       2,849
Produce transactions of ten             1,268      1,329       510                        826                                                   967
=====================================  ======  =========  ========  =========================  ========================  ==========================

.. end service-rate

.. begin bulk

=====================================  =========  =========  ========  =========================  ==========================  ============
\                                           kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
=====================================  =========  =========  ========  =========================  ==========================  ============
Consume                                1,993,350    335,714   385,295                    429,920                     460,622        57,929
Consume 1 KiB values                     384,453              180,655                                                361,894
Consume batches of one                 1,284,903     21,531   180,267                                                448,379
Consume transactions of one              997,239               98,531                                                248,598
Consume JSON                             223,790               86,335                                                 95,893
Consume gzip                           1,165,043                                                                     234,986
Consume snappy                         1,515,944                                                                     371,688
Consume lz4                            1,809,709                                                                     459,613
Consume zstd                           1,474,326                                                                     441,299
Consume over TLS                         186,003              224,836                                                258,474
Consume over a 20 ms link                975,330              228,866                                                498,266
Produce                                  509,136    222,590    51,109                                                353,584        16,664
Produce over TLS                         455,046               40,099                                                253,491
Produce 1 kB values over a 20 ms link     80,820               26,499                                                 31,806
Produce transactions of 10,000           397,944               24,483                                                280,377
=====================================  =========  =========  ========  =========================  ==========================  ============

.. end bulk

.. begin latency

=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================
\                                               kiel  kiel-pure  aiokafka  aiokafka (yielding)  confluent-kafka (asyncio)  confluent-kafka (thread)  confluent-kafka (blocking)
=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================
Produce and await one at a time (p50)           0.59       0.65      0.71                                            0.87                      0.56                        0.33
Produce and consume 200 records/s (p50)         2.90                 2.38                                            2.05
Produce 500 records/s over a 20 ms link (p50)  26.14                33.85                                                                                                 33.02
Consume in a web server (event-loop lag, p99)    5.1        8.1     194.7                 22.4                        9.6
Consume in a web server (HTTP response, p99)     9.7       15.9     190.3                 28.7                       15.2
=============================================  =====  =========  ========  ===================  =========================  ========================  ==========================

.. end latency

.. begin resources

===============================================  =========  =========  ========  =========================  ==========================  ============
\                                                     kiel  kiel-pure  aiokafka  confluent-kafka (asyncio)  confluent-kafka (blocking)  kafka-python
===============================================  =========  =========  ========  =========================  ==========================  ============
Import the client (ms)                                 203                  153                                                     10
Consume (peak MiB)                                      45         57        46                         91                          84            66
Idle group member (CPU ms/s)                          3.63                 4.23                       1.77
1,000 handlers of 100 ms (records/s)                 9,051                                                                         569
1,000 handlers of 100 ms, Zipf keys (records/s)      1,209
Consume 10 partitions (records/s)                2,587,406
Consume 1,000 partitions (records/s)               674,794
Produce bursts, unsampled trace (CPU µs/record)      40.65
Produce bursts, sampled trace (CPU µs/record)       183.84
===============================================  =========  =========  ========  =========================  ==========================  ============

.. end resources

.. begin share_group

============================  =================
\                                      measured
============================  =================
limit 500: kiel               240,916 records/s
limit 500: confluent-kafka    126,976 records/s
limit 2,000: kiel             685,662 records/s
limit 2,000: confluent-kafka  267,605 records/s
============================  =================

.. end share_group

.. begin web_deployment

=================================================================  ================
\                                                                          measured
=================================================================  ================
2,000 per-user streams, 5,000 records/s: p99 latency                         857 ms
2,000 per-user streams, 5,000 records/s: server CPU                89.8 % of a core
200 broadcast streams (100 stalled), 1,000 records/s: p99 latency           69.5 ms
200 broadcast streams (100 stalled), 1,000 records/s: server CPU   92.2 % of a core
=================================================================  ================

.. end web_deployment
