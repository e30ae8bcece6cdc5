"""Nemeses for planned maintenance, which no caller should notice. Each lasts as long as its steps take."""
