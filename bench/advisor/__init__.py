"""`synod advise --for`: which protocol, leader region and quorums suit a workload on a network.

scenario      the question: network (`network` and `live` measure it), clients, workload, failures to survive
candidates    the configurations that qualify, and why the other protocols do not
placement     the search for their sites, ordered by `placement_costs`
prediction    their latency: the requests of each call (`call_costs`) times `bench.model.request_latency`
measurement   benchmark runs of the best ones
ranking       order, ties and the recommendation
deployment    the shell commands that put it into effect, with `member_changes` in a safe order
summary       the answer as sentences and tables, which `command` prints and `report` renders
"""
