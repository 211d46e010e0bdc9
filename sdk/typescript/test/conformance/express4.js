// Express 4, with the application's body parsers in front of the guard.
import express from "express4";
import { serve } from "./_express.js";
import { connect } from "./_notes.js";

serve(express().use(express.json(), express.urlencoded({ extended: true })), await connect());
