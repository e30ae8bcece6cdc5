"""Tests rollouts and the MQTT bridge under kills, using the history of documents and devices.

stage.py          the nodes and workers of a run, and their kills
rollout_judge.py  the observations of a bad and a good rollout, and the rules
rollout_fleet.py  the devices that they reach, and a watch of their documents
rollout_run.py    the steps of both
mqtt_judge.py     the observations of devices behind a broker, and the rules
mqtt_run.py       these devices, their changes, and the restarts
zoo_plan.py       the fleet and the rollout of a seed, among firmware of many kinds
zoo_firmware.py   one such device
zoo_judge.py      the rules that compare a rollout's verdicts with what the devices run
zoo_run.py        the operator of each seed, and the restarts
"""
