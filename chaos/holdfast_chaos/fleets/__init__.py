"""Rollouts and the MQTT bridge under kills, judged by what documents and devices went through.

stage.py          the nodes and workers of a run, and their kills
rollout_judge.py  the observations of a bad and a good rollout, and the rules
rollout_fleet.py  the devices that they reach, and a watch of their documents
rollout_run.py    the steps of both
mqtt_judge.py     the observations of devices behind a broker, and the rules
mqtt_run.py       these devices, their changes, and the restarts
"""
