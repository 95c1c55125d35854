<?xml version="1.0" encoding="windows-1252"?>
<!-- „Kuppel“ -->
<Container xmlns="urn:schemas-cosylab-com:Container:1.0" ImplLang="py"/>
