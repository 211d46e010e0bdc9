// Express 5, with the guard's own body parser.
import express from "express";
import { serve } from "./_express.js";
import { connect } from "./_notes.js";

serve(express(), await connect());
